/* Prints the CPU nanoseconds that the compiled core takes to record a cached flow. flows.py builds and runs it. */
#include "../../native/core/transports/flows.c"
#include "../../native/core/worker/clocks.c"

enum { RECORDS = 16384, TIMES = 5000000 };

int main(void)
{
    static uint64_t ring[FIRST + 2 * RECORDS], total[32], generation;
    recorder.ring = ring;
    recorder.records = RECORDS;
    recorder.generation = &generation;
    cache[0].total = total; /* the cache entry that a zeroed attempt maps to */
    struct attempt attempt = {0};
    void (*volatile record)(const struct attempt *, int) = flow_record;
    clock_t start = clock();
    for (int n = 0; n < TIMES; n++) {
        attempt.started_at = since_boot();
        record(&attempt, 0);
    }
    printf("%f\n", (double)(clock() - start) / CLOCKS_PER_SEC * 1e9 / (double)ring[COUNT]);
}
