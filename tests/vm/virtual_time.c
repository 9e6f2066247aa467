/* sched_yield for virtual time. While the clock stands still, the kernel considers no thread to have run for longer than another.
   So a thread that yields until another one is done would run forever. Instead, it sleeps. */
#include <time.h>

int sched_yield(void) {
    struct timespec microsecond = {.tv_nsec = 1000};
    nanosleep(&microsecond, 0);
    return 0;
}
