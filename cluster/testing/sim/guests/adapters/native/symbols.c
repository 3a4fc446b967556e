// Replaces functions of the C library by name: those that the filter cannot see, because they make no system call,
// and the frequent ones, for which a signal would cost too much.
#undef _FORTIFY_SOURCE  // it defines some of them in the headers
#include "adapter.h"

#include <dlfcn.h>
#include <malloc.h>
#include <pthread.h>
#include <sched.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/timeb.h>
#include <threads.h>
#include <unistd.h>

#define MAIN_STACK_BYTES (8 << 20)
#define THREAD_STACK_BYTES (8 << 20)  // by default it follows `ulimit -s`

static long with_errno(long result) {
  if (result >= 0 || result < -4095) return result;
  errno = -result;
  return -1;
}

#define EMULATED(n, a, b, c, d, ...) emulate((Call){n, {(long)(a), (long)(b), (long)(c), (long)(d)}})
#define emulated(...) with_errno(EMULATED(__VA_ARGS__, 0, 0, 0, 0, 0))

EXPORTED int clock_gettime(clockid_t clock, struct timespec *now) { return emulated(SYS_clock_gettime, clock, now); }
EXPORTED int gettimeofday(struct timeval *now, void *zone) { return emulated(SYS_gettimeofday, now, zone); }
EXPORTED time_t time(time_t *now) { return emulated(SYS_time, now); }
EXPORTED int timespec_get(struct timespec *now, int base) { return clock_gettime(CLOCK_REALTIME, now) ? 0 : base; }
EXPORTED int ftime(struct timeb *now) {
  struct timespec exact;
  clock_gettime(CLOCK_REALTIME, &exact);
  *now = (struct timeb){.time = exact.tv_sec, .millitm = exact.tv_nsec / MS};
  return 0;
}
EXPORTED ssize_t getrandom(void *bytes, size_t size, unsigned flags) { return emulated(SYS_getrandom, bytes, size, flags); }
EXPORTED pid_t getpid(void) { return emulated(SYS_getpid); }
EXPORTED pid_t gettid(void) { return emulated(SYS_gettid); }
EXPORTED int sched_getcpu(void) { return 0; }

// Newer C libraries draw these without a system call.
EXPORTED void arc4random_buf(void *bytes, size_t size) { getrandom(bytes, size, 0); }
EXPORTED uint32_t arc4random(void) {
  uint32_t bits;
  arc4random_buf(&bits, sizeof bits);
  return bits;
}
EXPORTED uint32_t arc4random_uniform(uint32_t bound) { return (uint64_t)arc4random() * bound >> 32; }

// std::random_device::_M_getval() of libstdc++ asks the processor.
EXPORTED unsigned _ZNSt13random_device9_M_getvalEv(void) { return arc4random(); }

EXPORTED ssize_t read(int fd, void *bytes, size_t size) { return emulated(SYS_read, fd, bytes, size); }
EXPORTED ssize_t write(int fd, const void *bytes, size_t size) { return emulated(SYS_write, fd, bytes, size); }
EXPORTED int fsync(int fd) { return emulated(SYS_fsync, fd); }
EXPORTED int fdatasync(int fd) { return emulated(SYS_fdatasync, fd); }
EXPORTED int nanosleep(const struct timespec *time, struct timespec *left) { return emulated(SYS_nanosleep, time, left); }
EXPORTED int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
  return -EMULATED(SYS_clock_nanosleep, clock, flags, time, left, 0);
}
EXPORTED int sched_yield(void) { return emulated(SYS_sched_yield); }
EXPORTED int epoll_wait(int fd, struct epoll_event *events, int most, int ms) {
  return emulated(SYS_epoll_wait, fd, events, most, ms);
}

EXPORTED long syscall(long number, ...) {
  Call call = {.number = number};
  va_list values;
  va_start(values, number);
  for (size_t i = 0; i < COUNT(call.arg); i++) call.arg[i] = va_arg(values, long);
  va_end(values);
  return with_errno(emulate(call));
}

// The C library would not call pthread_create by its name. A result of the type int survives as a pointer.
EXPORTED int thrd_create(thrd_t *thread, thrd_start_t routine, void *argument) {
  return pthread_create(thread, nullptr, (void *(*)(void *))(void (*)(void))routine, argument) ? thrd_error : thrd_success;
}

EXPORTED int pthread_cancel(pthread_t thread) {
  (void)thread;
  refuse("it cancels a thread; let the thread end by itself");
}

typedef int Main(int, char **, char **);
static struct {
  Main *main;
  int count;
  char **words;
} program;

static void *run_main(void *unused) {
  (void)unused;
  exit(program.main(program.count, program.words, environ));
}

// The place of the first thread's stack depends on the environment variables, so `main` gets a thread of its own.
static int start_main(int count, char **words, char **variables) {
  (void)variables;
  pthread_t thread;
  pthread_attr_t options;
  program.count = count, program.words = words;
  pthread_attr_init(&options);
  pthread_attr_setstacksize(&options, MAIN_STACK_BYTES);
  must("it cannot start the main thread", -pthread_create(&thread, &options, run_main, nullptr));
  bury_threads();
}

// The program's entry point calls this, before its constructors and `main`.
EXPORTED int __libc_start_main(Main *main, int count, char **words, void *init, void *fini, void *unload, void *stack) {
  typeof(__libc_start_main) *start = dlsym(RTLD_NEXT, "__libc_start_main");
  pthread_attr_t options;
  pthread_attr_init(&options);
  pthread_attr_setstacksize(&options, THREAD_STACK_BYTES);
  pthread_setattr_default_np(&options);
  mallopt(M_ARENA_MAX, 1);  // by default it follows the number of processors
  fork_lives();
  note_streams();
  begin_life();
  begin_threads();
  catch_calls();
  program.main = main;
  return start(start_main, count, words, init, fini, unload, stack);
}
