/* A library that all programs load in virtual time. With -DPROGRAM, the program that it needs. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* Reading the clock is a system call here, and would be half of all that a daemon makes. But the clock hardly moves while a process
   runs. So daemons share the last reading until it has this age. Tests still get the exact time. */
enum { MAX_AGE_NS = 50000, BILLION = 1000000000 };
/* A daemon that spins until the clock advances must see that in the end. */
enum { MAX_USES = 500 };

static struct reading {
    _Atomic int bell, uses_left;
    _Atomic long nanoseconds;
} *last;

static void map_reading(void) {
    int file = open("/dev/clock-reading", O_RDWR | O_CLOEXEC);
    void *page = mmap(NULL, sizeof *last, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (page != MAP_FAILED) last = page;
    close(file);
}

#ifdef PROGRAM
/* Reads the clock whenever it is woken. It must run at the highest priority. A daemon cannot do that itself, because it may be stopped
   or killed halfway. */
int main(void) {
    map_reading();
    for (;;) {
        struct timespec time, max_age = {.tv_nsec = MAX_AGE_NS};
        clock_gettime(CLOCK_MONOTONIC, &time);
        last->nanoseconds = time.tv_sec * BILLION + time.tv_nsec;
        last->uses_left = MAX_USES;
        if (syscall(SYS_futex, &last->bell, FUTEX_WAIT, 0, &max_age) == 0) continue;
        last->uses_left = 0;
        syscall(SYS_futex, &last->bell, FUTEX_WAIT, 0, NULL);
    }
}
#else
__attribute__((constructor)) static void start(void) {
    if (strcmp(program_invocation_short_name, "haclusterd") == 0) map_reading();
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    /* These two are the same, because the machine is never suspended. */
    if (!last || (clock != CLOCK_MONOTONIC && clock != CLOCK_BOOTTIME)) return (int)syscall(SYS_clock_gettime, clock, time);
    while (last->uses_left-- <= 0) syscall(SYS_futex, &last->bell, FUTEX_WAKE, 1);
    long now = last->nanoseconds;
    *time = (struct timespec){now / BILLION, now % BILLION};
    return 0;
}

/* While the clock stands still, the kernel considers no thread to have run for longer than another. So a thread that yields until
   another one is done would run forever. Instead, it sleeps. */
int sched_yield(void) {
    struct timespec microsecond = {.tv_nsec = 1000};
    nanosleep(&microsecond, 0);
    return 0;
}
#endif
