// The adapter for native programs: a library that LD_PRELOAD puts into the program.
//
// The program keeps its real threads, but only one runs at a time. Each system call that can wait, or whose result
// could differ between two runs, arrives in `emulate`. A thread that must wait hands over to another. When all wait,
// the step ends, and the simulator's next line moves the clock.
//
//   launch.c     starts the program with the library, at fixed addresses
//   lives.c      forks one process for each life, and watches it from outside
//   lockstep.c   the simulator's protocol, the clock and the random numbers
//   scheduler.c  threads and futexes
//   files.c      reads, writes and waits for descriptors
//   calls.c      the table of system calls, and the seccomp filter that catches them
//   symbols.c    functions of the C library that are replaced by name
//
// As only one thread runs, no variable needs a lock. The adapter never calls malloc in a life, and calls the kernel
// only through `kernel`. Results follow the kernel's convention: an error is its negative number.
//
// A stored schedule replays only while the threads run in the same order, so keep each draw and each constant.
#pragma once
#define _GNU_SOURCE
#include <errno.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <time.h>

#define EXPORTED __attribute__((visibility("default")))
#define COUNT(array) (sizeof(array) / sizeof *(array))

typedef int64_t Nanos;
#define US ((Nanos)1000)
#define MS (1000 * US)
#define SECOND (1000 * MS)
#define NEVER INT64_MAX

#define PROCESSORS 4
#define LINE_BYTES (32 << 20)  // a message has at most 8 MiB

// Memory that a life shares with its parent.
typedef struct {
  volatile long steps, messages;  // `messages` counts within the step
  volatile pid_t running;         // the thread whose turn it is
  volatile bool waits_for_simulator, is_in_adapter;
  bool has_next_init;  // it is in `line`
  size_t line_size, output_size;
  char line[LINE_BYTES], output[LINE_BYTES];
} Shared;
extern Shared *shared;

// calls.c
long call_kernel(long number, long a, long b, long c, long d, long e, long f);
#define KERNEL(n, a, b, c, d, e, f, ...) \
  call_kernel(n, (long)(a), (long)(b), (long)(c), (long)(d), (long)(e), (long)(f))
#define kernel(...) KERNEL(__VA_ARGS__, 0, 0, 0, 0, 0, 0, 0)
typedef struct {
  long number, arg[6];
} Call;
static inline long pass(const Call *call) {
  const long *a = call->arg;
  return call_kernel(call->number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
long emulate(Call call);
void catch_calls(void);
extern pid_t real_pid, virtual_pid;
extern long calls;  // that `emulate` has decided in this life

// lives.c
[[noreturn, gnu::format(printf, 1, 2)]] void refuse(const char *format, ...);
[[noreturn]] void fail(const char *what, long result);
long must(const char *what, long result);
void write_all(int fd, const char *bytes, size_t size);
void fork_lives(void);

// lockstep.c
extern Nanos clock_ns;
extern bool is_polling;
bool read_line(void);
void begin_life(void);
void send_done(Nanos wake);
bool next_step(Nanos wake);
bool is_in_this_step(Nanos due);
Nanos end_of_pause(void);
void feed_stdin(void);
void send_output(const char *bytes, size_t size);
void flush_output(void);
Nanos read_clock(clockid_t clock);
Nanos after(const struct timespec *duration);
Nanos at(clockid_t clock, const struct timespec *moment);
struct timespec timespec_of(Nanos time);
uint64_t draw_turn(void);
void fill_random(void *bytes, size_t size);

// scheduler.c
typedef bool Condition(const void *);
typedef enum { CHEAP_POLL = 1, SYSTEM_POLL = 4 } PollCost;
bool is_scheduled(void);
void begin_threads(void);
void check_new_thread(void);
int thread_number(void);
bool wait_until(Condition *condition, const void *subject, Nanos due);
void count_poll(PollCost cost);
void forget_polls(void);
void yield(void);
long futex(const Call *call);
void leave(void);
[[noreturn]] void bury_threads(void);

// files.c
void note_streams(void);
long read_file(const Call *call);
long write_file(const Call *call);
long open_file(const Call *call, const char *path);
long wait_for_epoll(const Call *call, Nanos due);
long wait_for_poll(const Call *call, Nanos due);
long wait_for_select(const Call *call, Nanos due);
long timer_call(const Call *call);
void close_timer(int fd);
Nanos ring_timers(void);
