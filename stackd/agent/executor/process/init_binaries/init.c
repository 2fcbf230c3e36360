/* Process 1 of a container with `init: true`: forwards signals to the program, reaps orphans, and exits with the program's code.

   It runs in arbitrary images, so it uses only system calls. `make enter` builds it. monitor/launch.py forks the program as
   process 2, blocks all signals, and then executes this. */

enum { PROGRAM = 2, SIGCHLD = 17, WNOHANG = 1, ANY_CHILD = -1 };

#if defined(__x86_64__)
enum { SIGTIMEDWAIT = 128, WAIT4 = 61, KILL = 62, EXIT = 231 };
__asm__(".globl _start\n_start: xor %ebp, %ebp\n and $-16, %rsp\n call supervise\n");
static long call(long number, long a, long b, long c, long d) {
    long result;
    register long fourth __asm__("r10") = d;
    __asm__ volatile("syscall" : "=a"(result) : "a"(number), "D"(a), "S"(b), "d"(c), "r"(fourth) : "rcx", "r11", "memory");
    return result;
}
#elif defined(__aarch64__)
enum { SIGTIMEDWAIT = 137, WAIT4 = 260, KILL = 129, EXIT = 94 };
__asm__(".globl _start\n_start: mov x29, #0\n bl supervise\n");
static long call(long number, long a, long b, long c, long d) {
    register long x8 __asm__("x8") = number;
    register long x0 __asm__("x0") = a;
    register long x1 __asm__("x1") = b;
    register long x2 __asm__("x2") = c;
    register long x3 __asm__("x3") = d;
    __asm__ volatile("svc 0" : "+r"(x0) : "r"(x8), "r"(x1), "r"(x2), "r"(x3) : "memory");
    return x0;
}
#endif

__attribute__((noreturn, used)) void supervise(void) {
    unsigned long all_signals = ~0UL;
    for (;;) {
        long signal = call(SIGTIMEDWAIT, (long)&all_signals, 0, 0, sizeof all_signals);
        if (signal > 0 && signal != SIGCHLD) call(KILL, PROGRAM, signal, 0, 0);
        int status = 0;
        for (long pid; (pid = call(WAIT4, ANY_CHILD, (long)&status, WNOHANG, 0)) > 0;) {
            int killed_by = status & 0x7f;
            if (pid == PROGRAM) call(EXIT, killed_by ? 128 + killed_by : (status >> 8) & 0xff, 0, 0, 0);
        }
    }
}
