/* Reads the clocks that the Python code uses for its timers and for flows. */
#include "worker.h"

#include <time.h>

/* Return the seconds of time.monotonic(). */
double now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

/* Return the nanoseconds since boot. */
uint64_t since_boot(void)
{
    struct timespec time;
    clock_gettime(CLOCK_BOOTTIME, &time);
    return (uint64_t)time.tv_sec * 1000000000 + (uint64_t)time.tv_nsec;
}
