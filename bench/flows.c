/* Prints the nanoseconds of processor time that the core takes to record a flow which it knows. */
#include "../native/flows.c"

enum { RECORDS = 16384, TIMES = 5000000 };

int main(void)
{
    static uint64_t ring[FIRST + 2 * RECORDS], total[32], generation;
    recorder.ring = ring;
    recorder.records = RECORDS;
    recorder.generation = &generation;
    cache[0].total = total; /* the entry of an attempt that is all zero */
    struct attempt attempt = {0};
    void (*volatile record)(const struct attempt *, int) = flow_record;
    clock_t began = clock();
    for (int n = 0; n < TIMES; n++) {
        attempt.began = since_boot();
        record(&attempt, 0);
    }
    printf("%f\n", (double)(clock() - began) / CLOCKS_PER_SEC * 1e9 / (double)ring[COUNT]);
}
