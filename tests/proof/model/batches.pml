/*
 * Batches of replays and a lagging copy, as a Promela model for `make model`.
 *
 * Transactions 1 to 3 are committed, have one key each, and are queued for a replay. A run claims a lead, chooses its
 * followers without claiming them, computes all, and commits them if their queue entries are unchanged. The sink's copy
 * gets the keys that the leads have logged, whenever its wait ends. Epochs, votes and markers are in the other models.
 *
 * The user may correct lookup data before each request, so rows are identified by the time at which they were computed.
 */
#ifndef CRASHES
#define CRASHES 0
#endif
#ifndef REPEATS
#define REPEATS 0      /* further requests, each for one transaction */
#endif
#ifndef CANCELS
#define CANCELS 0
#endif
#ifndef COMPACTIONS
#define COMPACTIONS 0
#endif
#ifndef ERASURES
#define ERASURES 0     /* erasures that delete entries from a log of changed keys */
#endif
#ifndef PLANT
#define PLANT 0
#endif
#define N 3
#define ABANDONED 9

byte now = 1, compacted;
byte crashes = CRASHES, repeats = REPEATS, cancels = CANCELS, compactions = COMPACTIONS, erasures = ERASURES;

/* The ledger, by txid. `queued` is the time of the queue entry, and `result` that of the committed rows. */
byte queued[N + 1] = 1, holder[N + 1], result[N + 1];
/* As bits: the leads of its undelivered commits, and the keys that the batches which it led have changed. */
byte leads[N + 1], changed[N + 1];
bool is_incomplete[N + 1];

/* The data and the user's wishes, which no decision reads. */
byte sink[N + 1], copy[N + 1], wanted[N + 1] = 1;

#define ALL(is) (is(1) && is(2) && is(3))
#define CHOOSE(is) if :: is(1) -> t = 1 :: is(2) -> t = 2 :: is(3) -> t = 3 fi
#define ANY(is) (is(1) || is(2) || is(3))
#define WAITS(t) (queued[t] && !holder[t])
#define CLAIMABLE(t) (WAITS(t) || holder[t] == ABANDONED)
#define IS_QUEUED(t) (queued[t])
#define REVISABLE(t) (t > compacted)
#define UNDELIVERED(t) (leads[t])
#define LOGGED(t) (changed[t])
#define INCOMPLETE (is_incomplete[1] << 1 | is_incomplete[2] << 2 | is_incomplete[3] << 3)
#define IS_WHOLE(t) (sink[t] == result[t])
#define IS_DONE(t) (copy[t] == sink[t] && (sink[t] >= wanted[t] || t <= compacted))

#if PLANT == 120 /* the commit does not check its followers again */
#define UNCHANGED(f) true
#elif PLANT == 121 /* a request that adds nothing to a queue entry is not noticed */
#define UNCHANGED(f) (f > last || f <= t || WAITS(f))
#else
#define UNCHANGED(f) (f > last || f <= t || (WAITS(f) && queued[f] == entry[f]))
#endif

inline apply(f) {
    assert(f == t || queued[f]);
    sink[f] = computed;
    leads[f] = leads[f] | 1 << t;
    changed[t] = changed[t] | 1 << f
}

active [2] proctype actor() {
    byte t, last, f, computed, entry[N + 1];
end:
    do
    :: atomic {
           ANY(CLAIMABLE) -> CHOOSE(CLAIMABLE);
           queued[t] = (holder[t] -> queued[t] : 0);
           holder[t] = _pid + 1;
           printf("actor %d claims %d\n", _pid, t)
       }
       atomic {
           last = t;
           do
           :: last < N && WAITS(last + 1) -> last++; entry[last] = queued[last]
           :: else -> break
           od
       }
       computed = now;
#if PLANT == 122 /* the rows are committed before the ledger has the followers */
       atomic { if :: ALL(UNCHANGED) && t > compacted -> sink[last] = computed :: else fi }
#endif
       atomic {
           if
           :: crashes -> crashes--; holder[t] = ABANDONED; printf("actor %d dies\n", _pid)
           :: true ->
               do
               :: !ALL(UNCHANGED) -> last = t + (last - t) / 2
               :: else -> break
               od;
               if
               :: t > compacted ->
                   for (f : t .. last) { apply(f); result[f] = computed; queued[f] = (f == t -> queued[f] : 0) }
                   printf("actor %d commits %d to %d\n", _pid, t, last)
               :: else
               fi;
               holder[t] = 0
           fi;
           t = 0; last = 0; f = 0; computed = 0; entry[2] = 0; entry[3] = 0
       }
    od
}

active proctype others() {
    byte t, keys;
end:
    do
    :: atomic {
           ANY(UNDELIVERED) -> printf("a destination gets all commits\n");
           keys = changed[1] | changed[2] | changed[3];
           for (t : 1 .. N) {
               assert(!leads[t] || t > compacted);
#if PLANT == 123 /* an incomplete log sends all keys of the lead only */
               keys = keys | is_incomplete[t] << t;
#else
               keys = keys | (is_incomplete[t] || leads[t] & INCOMPLETE) << t;
#endif
               copy[t] = (keys & 1 << t -> sink[t] : copy[t])
           }
           for (t : 1 .. N) { leads[t] = 0; changed[t] = 0; is_incomplete[t] = false }
           t = 0; keys = 0
       }
    :: atomic {
           repeats && ANY(REVISABLE) -> repeats--; CHOOSE(REVISABLE);
           now++; queued[t] = now; wanted[t] = now;
           printf("a person requests %d again\n", t); t = 0
       }
    :: atomic {
           cancels && ANY(IS_QUEUED) -> cancels--; CHOOSE(IS_QUEUED);
           queued[t] = 0; wanted[t] = 0;
           printf("a person cancels %d\n", t); t = 0
       }
    :: atomic {
           erasures && ANY(LOGGED) -> erasures--; CHOOSE(LOGGED);
           changed[t] = 0; is_incomplete[t] = true;
           printf("a person's erasure clears the log of %d\n", t); t = 0
       }
#if PLANT == 124 /* compaction passes a lagging copy */
    :: atomic { compactions && compacted < N -> compactions--; compacted++; printf("maintenance compacts\n") }
#else
    :: atomic {
           compactions && compacted < N && !leads[compacted + 1] -> compactions--; compacted++;
           printf("maintenance compacts\n")
       }
#endif
    od
}

active proctype reader() {
end:
    if
    :: atomic { !ALL(IS_WHOLE) -> assert(ALL(IS_WHOLE)) }
    :: timeout -> assert(ALL(IS_DONE))
    fi
}
