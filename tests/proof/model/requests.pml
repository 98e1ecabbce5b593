/*
 * Requests, as a Promela model for `make model`: runs that succeed only when their replays and loads are delivered.
 *
 * Transactions 1 and 2 are committed with an old result. Transaction 3 is live, and just as old. The runs of one
 * Backfill need overlapping sets of them, and compete with follow-up runs for Airflow's run slots. A waiting run keeps
 * its slot. Epochs, votes, zombies and commit markers are covered by the other models.
 *
 * Time advances when the user asks: the Backfill is created at time 1, and each clear is one later. The user may have
 * corrected lookup data just before, so rows are identified by the time at which they were computed.
 */
#ifndef RUNS
#define RUNS 2         /* runs with a request, at most 3 */
#endif
#ifndef SLOTS
#define SLOTS 1
#endif
#ifndef EARLIER
#define EARLIER 0      /* 1 if a follow-up run began to replay transaction 2 before the user asked */
#endif
#ifndef FAILURES
#define FAILURES 0     /* tasks that fail, after which settle ends the claim and may give the replay up */
#endif
#ifndef LOSSES
#define LOSSES 0       /* runs that end without settle */
#endif
#ifndef CANCELS
#define CANCELS 0
#endif
#ifndef CLEARS
#define CLEARS 0
#endif
#ifndef PLANT
#define PLANT 0
#endif
#define LOAD 3
#define FOLLOW_UP 4
#define LIVE_RUN 5
#define ENDED 6        /* the holder of an ended claim */

mtype = { QUEUED, RUNNING, GREEN, RED };

/* Airflow, by run. */
mtype status[ENDED + 1] = RED;
byte slots = SLOTS, now = 1;

/* The ledger, by txid. `holder` is 0 without unfinished work, and `result` is when the committed work was opened. */
byte holder[LOAD + 1], opened[LOAD + 1], result[LOAD + 1];
bool queued[LOAD + 1], undelivered[LOAD + 1], loaded;

/* The data, which no decision reads. */
byte staged[LOAD + 1], sink[LOAD + 1], destination[LOAD + 1];

byte failures = FAILURES, losses = LOSSES, cancels = CANCELS, clears = CLEARS;

#define ANY(is) (is(1) || is(2) || is(LOAD))
#define ALL(is) (is(1) && is(2) && is(LOAD))
#define CHOOSE(is) if :: is(1) -> t = 1 :: is(2) -> t = 2 :: is(LOAD) -> t = LOAD fi

/* Run 1 needs transactions 1 and 2, run 2 needs 2 and 3, and run 3 needs 3 and 1. */
#define NEEDS(t) (t == me || t == me % 3 + 1)
#define FRESH(t) (result[t] >= since)
#define LISTED(t) (NEEDS(t) && (t != LOAD || extended))
#define PENDING(t) ((LISTED(t) && !FRESH(t) && (queued[t] || holder[t])) || (t == LOAD && NEEDS(t) && !loaded))
#define CORRECT(t) (!NEEDS(t) || (sink[t] >= since && destination[t] >= since))

#if PLANT == 110 /* a cleared run that is still queued keeps its claim */
#define ABANDONED(t) (holder[t] && status[holder[t]] != RUNNING && status[holder[t]] != QUEUED)
#else
#define ABANDONED(t) (holder[t] && status[holder[t]] != RUNNING)
#endif
#define STARTABLE(t) (LISTED(t) && queued[t] && !holder[t])
#define DUE(t) (ABANDONED(t) || (queued[t] && !holder[1] && !holder[2] && !(loaded && holder[LOAD])))

#if PLANT == 111 /* a run waits for follow-up runs instead of working */
#define CLAIMABLE(t) (holder[t] == me || (NEEDS(t) && ABANDONED(t)))
#elif PLANT == 112 /* a run does not adopt an abandoned replay */
#define CLAIMABLE(t) (holder[t] == me || (NEEDS(t) && (STARTABLE(t) || (t == LOAD && ABANDONED(t)))))
#elif PLANT == 113 /* a run does not adopt an abandoned live transaction */
#define CLAIMABLE(t) (holder[t] == me || (NEEDS(t) && (STARTABLE(t) || (t != LOAD && ABANDONED(t)))))
#else
#define CLAIMABLE(t) (holder[t] == me || (NEEDS(t) && (STARTABLE(t) || ABANDONED(t))))
#endif

#if PLANT == 114 /* a replay is queued although another run is processing it */
#define UNDER_WAY(t) false
#elif PLANT == 115 /* a run relies on a replay that began before the user asked */
#define UNDER_WAY(t) holder[t]
#else
#define UNDER_WAY(t) (holder[t] && opened[t] >= since)
#endif

#if PLANT == 116 /* settle takes an empty queue for success */
#define DONE(t) (!NEEDS(t) || (!PENDING(t) && !undelivered[t]))
#elif PLANT == 117 /* settle ignores the destinations */
#define DONE(t) (!NEEDS(t) || FRESH(t))
#else
#define DONE(t) (!NEEDS(t) || (FRESH(t) && !undelivered[t]))
#endif

#if PLANT == 118 /* the trigger fires only when the claim ends, which a lost run's never does */
#define WOKEN (holder[t] != blocker)
#else
#define WOKEN (holder[t] != blocker || ANY(CLAIMABLE) || !ANY(PENDING))
#endif

inline ask(i) {
    if :: LISTED(i) && !FRESH(i) && !UNDER_WAY(i) -> queued[i] = true :: else fi
}

/* An adopted revision keeps its votes. */
inline claim() {
    if :: !holder[t] -> queued[t] = false; opened[t] = now; staged[t] = now :: else fi;
    holder[t] = me;
    printf("actor %d claims transaction %d\n", me, t)
}

inline commit() {
    /* Between two requests of the user, a transaction is replayed at most once. */
    assert(holder[t] == me && (staged[t] == 0 || staged[t] > sink[t]));
#if PLANT == 119 /* a result is dated by its commit */
    result[t] = now;
#else
    result[t] = opened[t];
#endif
    loaded = loaded || t == LOAD;
    sink[t] = staged[t]; undelivered[t] = true; holder[t] = 0; opened[t] = 0; staged[t] = 0;
    printf("actor %d commits transaction %d\n", me, t);
    t = 0
}

inline deliver() {
    for (t : 1 .. LOAD) { destination[t] = sink[t]; undelivered[t] = false }
    t = 0
}

inline fail() {
    failures--;
    if :: holder[t] = ENDED :: t != LOAD || loaded -> holder[t] = 0; opened[t] = 0; staged[t] = 0 fi;
    printf("actor %d fails at transaction %d\n", me, t);
    t = 0
}

/* A run without a request. Each follow-up run has a new id, so it inherits no claim. */
inline process_one() {
    if
    :: atomic { commit() }
        if :: atomic { deliver() } :: atomic { failures -> failures-- } fi
    :: atomic { failures -> fail() }
    :: atomic { losses -> losses--; if :: me == FOLLOW_UP -> holder[t] = ENDED :: else fi; t = 0 }
    fi
}

proctype Requester(byte me) {
    byte since = 1, t, blocker;
    bool extended;
start:
    atomic { slots -> slots--; status[me] = RUNNING; printf("actor %d starts\n", me) }
    /* creation.submit */
    atomic { extended = loaded || !NEEDS(LOAD); ask(1); ask(2); ask(LOAD) }
    /* Runner.work looks for a claim and reads its progress in separate database transactions. */
    do
    :: atomic { ANY(CLAIMABLE) -> CHOOSE(CLAIMABLE); claim() }
        if
        :: atomic { commit() }
        :: atomic { failures -> fail(); goto settle }
        :: atomic { losses -> losses--; goto lost }
        fi
    :: !ANY(CLAIMABLE) ->
        if
        :: !ANY(PENDING) && extended -> break
        /* creation.extend */
        :: atomic { !ANY(PENDING) && !extended -> extended = true; ask(LOAD) }
        :: atomic { ANY(PENDING) -> CHOOSE(PENDING); blocker = holder[t] }
            atomic { WOKEN || (!blocker && ANY(CLAIMABLE)) -> t = 0; blocker = 0 }
        fi
    :: atomic { losses -> losses--; goto lost }
    od;
    /* A failed commit task may be marked as successful, so settle cannot rely on it. */
    if :: atomic { deliver() } :: atomic { failures -> failures-- } fi;
settle:
    atomic {
        if
        :: ALL(DONE) -> status[me] = GREEN; printf("actor %d succeeds\n", me); assert(ALL(CORRECT))
        :: else -> status[me] = RED; assert(failures < FAILURES || cancels < CANCELS || clears < CLEARS)
        fi;
        slots++; goto end
    }
lost:
    atomic { t = 0; status[me] = RED; slots++; printf("actor %d is lost\n", me) }
end:
    atomic { clears -> clears--; now++; since = now; status[me] = QUEUED; printf("a person clears run %d\n", me) }
    goto start
}

proctype FollowUp(byte me; byte t) {
    if :: t -> goto work :: else fi;
end:
    atomic { slots && ANY(DUE) -> slots--; status[me] = RUNNING; CHOOSE(DUE); claim() }
work:
    skip;
    process_one();
    atomic { status[me] = RED; slots++ }
    goto end
}

proctype LiveRun(byte me; byte t) {
    process_one();
    status[me] = RED
}

#define IS_QUEUED(t) queued[t]

/* Spin reports a run that waits for ever as an invalid end state. */
init {
    byte t;
    atomic {
        holder[LOAD] = LIVE_RUN; status[LIVE_RUN] = RUNNING;
        run LiveRun(LIVE_RUN, LOAD);
#if EARLIER
        holder[2] = FOLLOW_UP; status[FOLLOW_UP] = RUNNING; slots--;
#endif
        run FollowUp(FOLLOW_UP, 2 * EARLIER);
        for (t : 1 .. RUNS) { status[t] = QUEUED; run Requester(t) }
        t = 0
    }
end:
    do
    :: atomic {
        cancels && ANY(IS_QUEUED) -> cancels--; CHOOSE(IS_QUEUED); queued[t] = false;
        printf("a person cancels the replay of transaction %d\n", t); t = 0
       }
    od
}
