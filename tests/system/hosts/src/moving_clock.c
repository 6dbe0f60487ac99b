/* Moves all clocks of a process forward while it runs (LD_PRELOAD).
 * The file at OFFSET_FILE holds the seconds to add, as a 64-bit number. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <semaphore.h>
#include <stdint.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *offset;
static typeof(clock_gettime) *real_gettime;
static typeof(clock_nanosleep) *real_nanosleep;
static typeof(sem_clockwait) *real_clockwait;

__attribute__((constructor)) static void load(void)
{
	int fd = open(OFFSET_FILE, O_RDONLY);

	offset = mmap(NULL, sizeof *offset, PROT_READ, MAP_SHARED, fd, 0);
	close(fd);
	real_gettime = dlsym(RTLD_NEXT, "clock_gettime");
	real_nanosleep = dlsym(RTLD_NEXT, "clock_nanosleep");
	real_clockwait = dlsym(RTLD_NEXT, "sem_clockwait");
}

int clock_gettime(clockid_t which, struct timespec *found)
{
	int failed = real_gettime(which, found);

	if (!failed && (which == CLOCK_REALTIME || which == CLOCK_MONOTONIC || which == CLOCK_BOOTTIME))
		found->tv_sec += *offset;
	return failed;
}

/* Python's sleeps and locks pass deadlines to the kernel, whose clocks have not moved. */
static struct timespec for_kernel(struct timespec deadline)
{
	deadline.tv_sec = deadline.tv_sec > *offset ? deadline.tv_sec - *offset : 0;
	return deadline;
}

int clock_nanosleep(clockid_t which, int flags, const struct timespec *time, struct timespec *left)
{
	struct timespec real = flags & TIMER_ABSTIME ? for_kernel(*time) : *time;

	return real_nanosleep(which, flags, &real, left);
}

int sem_clockwait(sem_t *semaphore, clockid_t which, const struct timespec *deadline)
{
	struct timespec real = for_kernel(*deadline);

	return real_clockwait(semaphore, which, &real);
}
