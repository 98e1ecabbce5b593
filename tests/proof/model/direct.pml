/*
 * Direct writes, as a Promela model for `make model`: Spark tasks write data files, and a commit publishes them.
 *
 * Claims, slices and commit markers are covered by the other models. Here a row has one slice, a writer has one file,
 * and a marker is a step number. Rows 1 to N are transactions, and row N + t is a replay of transaction t.
 *
 * The table has a version, and a commit succeeds only on the version that its publisher read. Its owner may delete
 * unpublished files, change the layout and compact. Checks cannot close the race with that cleanup, so the model
 * assumes what the manual requires: a file stays from the publisher's check until its commit. Unless LOSSES is set, it
 * also stays from the check before the decision until then.
 */
#ifndef N
#define N 2            /* transactions, at most 2 */
#endif
#ifndef SECONDS
#define SECONDS 0      /* additional writers: speculative attempts and zombies */
#endif
#ifndef STOPS
#define STOPS 0        /* committers that die between two steps */
#endif
#ifndef ABORTS
#define ABORTS 0
#endif
#ifndef VOIDS
#define VOIDS 0
#endif
#ifndef VACUUMS
#define VACUUMS 0      /* files deleted before the decision */
#endif
#ifndef LOSSES
#define LOSSES 0       /* files of transaction 1 deleted after the decision */
#endif
#ifndef LAYOUTS
#define LAYOUTS 0      /* changes of the table that older files do not fit */
#endif
#ifndef COMPACTIONS
#define COMPACTIONS 0
#endif
#ifndef REVISIONS
#define REVISIONS 0    /* the transactions that may be replayed, at most N */
#endif
#ifndef EXPIRES
#define EXPIRES 0      /* Kafka loses the records of a prepared transaction */
#endif
#ifndef SWEEPS
#define SWEEPS 0
#endif
#ifndef PRUNES
#define PRUNES 0
#endif
#ifndef PLANT
#define PLANT 0
#endif
#define FILES 7
#define REPLAY (N + 1)
#if REVISIONS == 2
#define LAST (N + 2)
#else
#define LAST REPLAY
#endif
#define BIT(i) (1 << (i))
#define TXID(r) ((r) > N -> (r) - N : (r))

mtype:state = { NONE, OPEN, PREPARED, COMMITTED, VOIDED };

/* The ledger. An abort is followed at once by the next epoch. */
mtype:state state[LAST + 1];
byte epoch[LAST + 1], voted[LAST + 1];
byte head, steps, row_of_step[LAST + 1], reached, pruned;
byte halted, expired;   /* sets of rows */
bool detached;

/* Storage. Files are numbered from 1, and the other variables are sets of them. */
byte files, row_of[FILES + 1], epoch_of[FILES + 1];
byte present, unfit, checked, publishing;

/* The table. `packed` are the shown files whose rows a compaction has moved to another file. */
byte shown, packed, mark, version, layout;

byte seconds = SECONDS, stops = STOPS, aborts = ABORTS, voids = VOIDS, vacuums = VACUUMS, losses = LOSSES;
byte layouts = LAYOUTS, compactions = COMPACTIONS, expires = EXPIRES, sweeps = SWEEPS, prunes = PRUNES;
byte writing;           /* the rows that have a writer for their current epoch */
byte at_work;           /* writers between their try and their vote */

#define USABLE(f) (present & ~unfit & BIT(f))
#define BEHIND (reached < steps)
#define NEXT_ROW row_of_step[mark + 1]
#define SUPERSEDED(r) ((r) + N <= LAST && state[(r) + N] == COMMITTED)
#define STUCK (mark < steps && !SUPERSEDED(NEXT_ROW) && !USABLE(voted[NEXT_ROW]))
#define READY(r) (state[r] == PREPARED && !(halted & BIT(r)))
#define HAS_TURN (head < N && READY(head + 1) && !BEHIND && !detached)
#define MAY_REVISE(r) (READY(r) && (detached || !BEHIND))
#define MAY_STOP if :: atomic { stops -> stops--; goto rest } :: true fi

/* The table shows the voted file of each transaction's last published step, and only readable files. */
inline readers() {
    d_step {
        for (q : 1 .. mark) {
            if
            :: row_of_step[q] > N -> wanted = (wanted & ~BIT(voted[row_of_step[q] - N])) | BIT(voted[row_of_step[q]])
            :: else -> wanted = wanted | BIT(voted[row_of_step[q]])
            fi
        }
        /* A superseded step may have been published without its rows. */
        assert(shown == wanted || (SUPERSEDED(1) && shown == (wanted & ~BIT(voted[1]))));
        assert((shown & ~packed & ~(present & ~unfit)) == 0);
        q = 0; wanted = 0
    }
}

inline restart(r) {
    state[r] = OPEN; epoch[r]++; voted[r] = 0; writing = writing & ~BIT(r)
}

inline decide(r) {
    state[r] = COMMITTED; steps++; row_of_step[steps] = r;
    printf("actor %d: row %d is committed with file %d\n", _pid, r, voted[r])
}

/* One attempt of a Spark task. It may finish long after its epoch has ended. */
proctype Writer() {
    byte r, e, l, f, q, wanted;
end:
    do
    :: atomic {
        if
        :: state[1] == OPEN && (!(writing & BIT(1)) || seconds) -> r = 1
        :: N > 1 && state[N] == OPEN && (!(writing & BIT(N)) || seconds) -> r = N
        :: state[REPLAY] == OPEN && (!(writing & BIT(REPLAY)) || seconds) -> r = REPLAY
        :: LAST > REPLAY && state[LAST] == OPEN && (!(writing & BIT(LAST)) || seconds) -> r = LAST
        fi;
        /* A transaction is processed again only if Kafka has its records. */
        assert(!(expired & BIT(r)));
        if :: writing & BIT(r) -> seconds-- :: else fi;
        writing = writing | BIT(r); e = epoch[r]; l = layout; at_work++
       }
       atomic {
        files++; assert(files <= FILES); f = files;
#if PLANT == 90 /* writers of one transaction use the same file name */
        for (q : 1 .. files - 1) { if :: row_of[q] == r -> present = present & ~BIT(q) :: else fi }
        q = 0;
#endif
        row_of[f] = r; epoch_of[f] = e; present = present | BIT(f);
        if :: l != layout -> unfit = unfit | BIT(f) :: else fi;
        printf("actor %d: file %d is written for row %d in epoch %d\n", _pid, f, r, e);
        readers()
       }
       atomic {
        if :: state[r] == OPEN && epoch[r] == e -> voted[r] = f; state[r] = PREPARED :: else fi;
        r = 0; e = 0; l = 0; f = 0; at_work--
       }
    od
}

proctype Committer() {
    byte r, good, bad, epochs[LAST + 1], at, seen, adds, removes, q, wanted;
end:
    do
    /* Before the lock: check the files and the layout of each row that the decision could take. */
    :: atomic {
        HAS_TURN || MAY_REVISE(REPLAY) || MAY_REVISE(LAST) ->
        if :: HAS_TURN -> r = head + 1 :: MAY_REVISE(REPLAY) -> r = REPLAY :: MAY_REVISE(LAST) -> r = LAST fi;
        do
        :: READY(r) && !bad ->
            epochs[r] = epoch[r];
            if
#if PLANT == 91 /* the layout is not compared before the decision */
            :: present & BIT(voted[r]) ->
#elif PLANT == 92 /* the files are not checked before the decision */
            :: !(unfit & BIT(voted[r])) ->
#else
            :: USABLE(voted[r]) ->
#endif
                good = good | BIT(r); checked = checked | BIT(voted[r])
            :: else -> bad = r
            fi;
            if :: r < N -> r++ :: else -> break fi
        :: else -> break
        od;
        r = 0
       }
       MAY_STOP;
       atomic {
#if PLANT == 93 /* a check counts for a later epoch too */
#define IS_CHECKED(r) (good & BIT(r))
#elif PLANT == 94 /* a group takes successors that were not checked */
#define IS_CHECKED(r) ((good & BIT(r) && epochs[r] == epoch[r]) || at)
#else
#define IS_CHECKED(r) (good & BIT(r) && epochs[r] == epoch[r])
#endif
        if
        :: !good && bad && READY(bad) && epochs[bad] == epoch[bad] ->
            if
#if PLANT != 95 /* an epoch is discarded although Kafka has lost its records */
            :: expired & BIT(bad) -> halted = halted | BIT(bad)
#endif
            :: else -> restart(bad); printf("actor %d: row %d starts a new epoch\n", _pid, bad)
            fi
        :: else ->
            if
            :: MAY_REVISE(REPLAY) && IS_CHECKED(REPLAY) -> decide(REPLAY)
            :: LAST > REPLAY && MAY_REVISE(LAST) && IS_CHECKED(LAST) -> decide(LAST)
            :: else ->
                do
                :: head < N && !detached && READY(head + 1) && (at || !BEHIND) && IS_CHECKED(head + 1) ->
                    head++; decide(head); at = 1
                :: else -> break
                od
            fi
        fi;
        goto rest
       }

    /* Publish: read the table and its marker, check the files again, and commit on the version that was read. */
    :: atomic {
#if PLANT == 96 /* files are published without a second check */
        BEHIND && !detached ->
#else
        BEHIND && !detached && !STUCK ->
#endif
        at = mark; seen = version;
        if :: at == steps -> reached = at; goto rest :: else fi;
        r = NEXT_ROW;
        if :: SUPERSEDED(r) :: else -> adds = BIT(voted[r]) fi;
#if PLANT == 97 /* the files to publish are found by listing */
        for (q : 1 .. files) { if :: row_of[q] == r && present & BIT(q) -> adds = adds | BIT(q) :: else fi }
        q = 0;
#endif
        publishing = publishing | adds;
#if PLANT == 98 /* a replay removes the paths that were published, although a compaction has moved their rows */
        if :: r > N -> removes = shown & ~packed & BIT(voted[TXID(r)]) :: else fi
#else
        if :: r > N -> removes = shown & BIT(voted[TXID(r)]) :: else fi
#endif
       }
       MAY_STOP;
       atomic {
        if
#if PLANT == 99 /* the library retries a commit on a newer version */
        :: mark == at -> if :: version != seen -> removes = removes & ~packed :: else fi;
#elif PLANT == 100 /* the marker is compared on another handle than the one that commits */
        :: true ->
#else
        :: version == seen ->
#endif
            assert((shown & adds) == 0);
            shown = (shown & ~removes) | adds; mark = at + 1; version++;
            printf("actor %d: step %d is published\n", _pid, mark);
            readers()
        :: else -> goto rest
        fi
       }
       MAY_STOP;
       atomic {
        if :: reached <= at -> reached = at + 1 :: else fi;
rest:   r = 0; good = 0; bad = 0; at = 0; seen = 0; adds = 0; removes = 0;
        for (q : 1 .. LAST) { epochs[q] = 0 }
        q = 0
       }
    od
}

/* Maintenance removes staged files of finished epochs. It lists them first and then asks the ledger. */
proctype Sweeper() {
    byte listed, needed, q, r, s;
end:
    do
    :: atomic {
        sweeps -> sweeps--;
#if PLANT != 101 /* the ledger is asked before the staged files are listed */
        listed = present
       }
       atomic {
#endif
        for (q : 1 .. files) {
            r = row_of[q];
            if
            :: epoch_of[q] == epoch[r] && (state[r] == OPEN || state[r] == PREPARED) -> needed = needed | BIT(q)
            :: else
            fi;
#if PLANT != 102 /* staged files are swept once their transaction is committed */
            for (s : reached + 1 .. steps) {
                if :: row_of_step[s] == r && epoch_of[q] == epoch[r] -> needed = needed | BIT(q) :: else fi
            }
#endif
        }
        q = 0; r = 0; s = 0
       }
       atomic {
#if PLANT == 101
        listed = present;
#endif
        /* Published files have a name of their own, or are in the table's log. */
        q = listed & ~needed & ~shown;
        for (r : 1 .. LAST) { assert(!(state[r] == PREPARED && q & BIT(voted[r]))) }
        present = present & ~q;
        printf("maintenance sweeps the files %d\n", q);
        listed = 0; needed = 0; q = 0; r = 0
       }
    od
}

#define AT_RISK(f) ((f) <= files && present & ~shown & ~checked & BIT(f))
#define UNDECIDED(r) (state[r] == OPEN || state[r] == PREPARED)

/* The table's owner, Kafka's retention and the operator. */
proctype Others() {
    byte f, r;
end:
    do
    :: atomic {
        vacuums && present & ~shown & ~checked -> vacuums--;
        if
        :: AT_RISK(1) -> f = 1
        :: AT_RISK(2) -> f = 2
        :: AT_RISK(3) -> f = 3
        :: AT_RISK(4) -> f = 4
        :: else
        fi;
        present = present & ~BIT(f); printf("somebody deletes file %d\n", f); f = 0
       }
    :: atomic {
        losses && state[1] == COMMITTED && !((shown | publishing) & BIT(voted[1])) -> losses--;
        present = present & ~BIT(voted[1]); printf("somebody deletes the committed file %d\n", voted[1])
       }
    :: atomic {
        layouts && !(checked & ~shown) -> layouts--; layout++; version++; unfit = present & ~shown;
        printf("somebody changes the layout\n")
       }
    :: atomic {
        compactions && shown -> compactions--; packed = shown; version++; printf("somebody compacts the table\n")
       }
    :: atomic { expires && state[1] == PREPARED -> expires--; expired = BIT(1) }
    :: atomic {
        aborts && !expired && (UNDECIDED(1) || UNDECIDED(N)) -> aborts--;
        if :: UNDECIDED(1) -> r = 1 :: UNDECIDED(N) -> r = N fi;
        restart(r); printf("a person aborts row %d\n", r); r = 0
       }
    :: atomic {
        voids && head == 0 && UNDECIDED(1) -> voids--; state[1] = VOIDED; head = 1;
        printf("a person voids transaction 1\n");
#if PLANT == 103 /* a void commits the prepared transaction behind it without a check */
        if :: N > 1 && READY(N) -> head++; decide(N) :: else fi
#endif
       }
    :: atomic {
#if PLANT == 104 /* pruning passes an unpublished step */
        prunes && head > 0 && state[REPLAY] == NONE -> prunes--; pruned = 1
#else
        prunes && head > 0 && state[REPLAY] == NONE && !BEHIND -> prunes--; pruned = 1
#endif
       }
    :: atomic {
        state[REPLAY] == NONE && head > 0 && !pruned && (REVISIONS || detached) -> state[REPLAY] = OPEN;
        printf("a person replays transaction 1\n")
       }
    :: atomic {
        LAST > REPLAY && state[LAST] == NONE && head > 1 -> state[LAST] = OPEN;
        printf("a person replays transaction 2\n")
       }
    /* After a loss: detach, replay, attach. */
    :: atomic { LOSSES && STUCK && !detached && NEXT_ROW == 1 -> detached = true; printf("a person detaches\n") }
    :: atomic { detached && state[REPLAY] == COMMITTED -> detached = false; printf("a person attaches\n") }
    od
}

init {
    byte q;
    atomic {
        for (q : 1 .. N) { state[q] = OPEN }
        q = 0;
        state[REPLAY] = NONE; state[LAST] = NONE;
        run Writer(); run Committer(); run Committer(); run Sweeper(); run Others();
#if SECONDS || ABORTS
        run Writer()
#endif
    }
    /* At rest, everything is published, or the pipeline is halted with the only copy of some records. */
    timeout -> assert(halted || (head == N && mark == steps && !detached && !UNDECIDED(REPLAY) && !UNDECIDED(LAST)))
}
