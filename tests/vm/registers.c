/* A library that the kernel loads. At each system call, the kernel reads the caller's floating-point registers with ptrace(2), and
   usually writes the same values back. Leaving that out saves a twelfth of the virtual machine's processor time. */
#include <errno.h>
#include <linux/ptrace.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* The registers that a stopped process has. */
static struct {
    pid_t process;
    void *set;
    size_t length;
    char values[16384];
} known;

/* The host only accepts a whole set of registers, but an unchanged Linux 6.1 has no room for those of AMX. They keep their values. */
static long set_first_registers(pid_t process, void *set, const struct iovec *first) {
    static char values[sizeof known.values];
    struct iovec all = {values, sizeof values};
    if (syscall(SYS_ptrace, PTRACE_GETREGSET, process, set, &all) < 0 || all.iov_len <= first->iov_len)
        return -1;

    memcpy(values, first->iov_base, first->iov_len);
    return syscall(SYS_ptrace, PTRACE_SETREGSET, process, set, &all);
}

long ptrace(int request, pid_t process, void *address, void *data) {
    struct iovec *registers = data;
    long word;
    if (request == PTRACE_PEEKTEXT || request == PTRACE_PEEKDATA || request == PTRACE_PEEKUSR) {
        errno = 0;
        return syscall(SYS_ptrace, request, process, address, &word) < 0 ? -1 : word;
    }
    if (request == PTRACE_SETREGSET && process == known.process && address == known.set && registers->iov_len >= known.length &&
        memcmp(known.values, registers->iov_base, known.length) == 0)
        return 0;

    long result = syscall(SYS_ptrace, request, process, address, data);
    if (request == PTRACE_SETREGSET && result < 0 && errno == EFAULT)
        result = set_first_registers(process, address, registers);
    if (request == PTRACE_GETREGSET && result == 0 && registers->iov_len <= sizeof known.values) {
        known.process = process;
        known.set = address;
        known.length = registers->iov_len;
        memcpy(known.values, registers->iov_base, known.length);
    } else if (request != PTRACE_GETREGS && request != PTRACE_SETREGS) {
        known.process = 0;
    }
    return result;
}
