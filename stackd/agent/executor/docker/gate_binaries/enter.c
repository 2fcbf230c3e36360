/* The start gate: a container entrypoint that waits until the overlay networks are ready, then executes the real program.

   It is mounted into arbitrary containers, so it uses only system calls: no libc and no loader. `make enter` builds it.
   start_gate.py is the daemon's side. Opening the FIFO blocks until the daemon opens it too. One byte then means continue, and
   EOF means exit. If the program can't be executed, its errno is sent back as one byte. */

enum { NOT_FOUND = 2, DENIED = 13, NOT_A_FOLDER = 20, MANY = 4096 };
enum { READ_ONLY = 0, WRITE_ONLY = 1, NO_WAITING = 04000, CLOSE_ON_EXEC = 02000000, HERE = -100 };

#if defined(__x86_64__)
enum { READ = 0, WRITE = 1, OPENAT = 257, EXECVE = 59, EXIT = 231 };
__asm__(".globl _start\n_start: xor %ebp, %ebp\n mov %rsp, %rdi\n and $-16, %rsp\n call enter\n");
static long ask(long number, long a, long b, long c, long d) {
    long answer;
    register long fourth __asm__("r10") = d;
    __asm__ volatile("syscall" : "=a"(answer) : "a"(number), "D"(a), "S"(b), "d"(c), "r"(fourth) : "rcx", "r11", "memory");
    return answer;
}
#elif defined(__aarch64__)
enum { READ = 63, WRITE = 64, OPENAT = 56, EXECVE = 221, EXIT = 94 };
__asm__(".globl _start\n_start: mov x29, #0\n mov x0, sp\n bl enter\n");
static long ask(long number, long a, long b, long c, long d) {
    register long x8 __asm__("x8") = number;
    register long x0 __asm__("x0") = a;
    register long x1 __asm__("x1") = b;
    register long x2 __asm__("x2") = c;
    register long x3 __asm__("x3") = d;
    __asm__ volatile("svc 0" : "+r"(x0) : "r"(x8), "r"(x1), "r"(x2), "r"(x3) : "memory");
    return x0;
}
#endif

static long open(const char *path, long flags) { return ask(OPENAT, HERE, (long)path, flags | CLOSE_ON_EXEC, 0); }

static int has_slash(const char *text) {
    while (*text && *text != '/') text++;
    return *text;
}

static const char *search_path(char **environment) {
    for (; *environment; environment++) {
        const char *name = "PATH=", *at = *environment;
        while (*name && *name == *at) name++, at++;
        if (!*name) return at;
    }
    return "";
}

/* Execute the program, searching PATH. Return errno on failure. */
static long become(char **arguments, char **environment) {
    if (has_slash(arguments[0])) return -ask(EXECVE, (long)arguments[0], (long)arguments, (long)environment, 0);
    long reason = NOT_FOUND;
    for (const char *folder = search_path(environment); *folder; folder += *folder == ':') {
        char path[MANY];
        int length = 0;
        for (; *folder && *folder != ':'; folder++) if (length < MANY / 2) path[length++] = *folder;
        if (length) path[length++] = '/';
        for (const char *name = arguments[0]; *name && length < MANY - 1; name++) path[length++] = *name;
        path[length] = 0;
        long refused = -ask(EXECVE, (long)path, (long)arguments, (long)environment, 0);
        if (refused == DENIED) reason = DENIED;
        else if (refused != NOT_FOUND && refused != NOT_A_FOLDER) return refused;
    }
    return reason;
}

__attribute__((noreturn, used)) void enter(long *stack) {
    char **arguments = (char **)(stack + 2), **environment = (char **)(stack + *stack + 2);
    char word = 0;
    long gate = open("/.stackd/open", READ_ONLY);
    if (gate >= 0 && ask(READ, gate, (long)&word, 1, 0) == 1) {
        word = become(arguments, environment);
        ask(WRITE, open("/.stackd/refused", WRITE_ONLY | NO_WAITING), (long)&word, 1, 0);
    }
    for (;;) ask(EXIT, word == DENIED ? 126 : 127, 0, 0, 0);
}
