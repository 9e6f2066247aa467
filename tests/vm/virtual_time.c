/* A library that all programs load in virtual time. With -DPROGRAM, the program that it needs. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <linux/futex.h>
#include <sched.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* Reading the clock is a system call here, and would be half of all that a daemon or a client makes. But the clock hardly moves while
   a process runs. So they share the last reading until it has this age. */
enum { MAX_AGE_NS = 50000, BILLION = 1000000000 };
/* A daemon that spins until the clock advances must see that in the end. */
enum { MAX_USES = 100 };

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
static int is_lab;
static __attribute__((tls_model("initial-exec"))) _Thread_local int needs_exact_time;

/* A page fault costs as much as four system calls here, and only maps one page. So this maps a program's code and constants at once. */
static int map_program(struct dl_phdr_info *program, size_t size, void *unused) {
    for (int i = 0; i < program->dlpi_phnum; i++) {
        const ElfW(Phdr) *part = &program->dlpi_phdr[i];
        if ((part->p_type != PT_LOAD && part->p_type != PT_GNU_RELRO) || part->p_flags & PF_W) continue;
        void *start = (void *)((program->dlpi_addr + part->p_vaddr) & -getpagesize());
        size_t length = part->p_filesz & -getpagesize();
        int access = part->p_flags & PF_X ? PROT_READ | PROT_EXEC : PROT_READ;
        madvise(start, length, MADV_POPULATE_READ);
        /* The kernel only passes the pages on to the host's kernel when their protection changes. */
        mprotect(start, length, access | PROT_WRITE);
        mprotect(start, length, access);
    }
    return 1; /* not its libraries */
}

__attribute__((constructor)) static void start(void) {
    is_lab = strncmp(program_invocation_short_name, "lab-", 4) == 0;
    if (!is_lab && strcmp(program_invocation_short_name, "haclusterd") != 0) return;
    map_reading();
    dl_iterate_phdr(map_program, NULL);
}

/* The lab's real-time threads record the order of events. */
int sched_setscheduler(pid_t thread, int policy, const struct sched_param *parameter) {
    needs_exact_time = is_lab;
    return (int)syscall(SYS_sched_setscheduler, thread, policy, parameter);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    /* These two are the same, because the machine is never suspended. */
    int is_shared = clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME;
    if (!last || !is_shared || needs_exact_time) return (int)syscall(SYS_clock_gettime, clock, time);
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
