// Each life is a fork of a process that has never run the program's own code.
//
// That parent also watches the life. It can tell when a thread escapes the scheduler, by a loop without system calls
// or by a wait in the kernel, and it outlives a crash.
#include "adapter.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#define LOOK_NS (100 * MS)
#define BUSY_NS (2 * SECOND)  // the simulator calls a step a hang after 3 s
#define ASLEEP_LOOKS 30
#define BUSY_MESSAGES 100  // the simulator explains a step that sends more
#define UNSENT_BYTES 4096

Shared *shared;

void write_all(int fd, const char *bytes, size_t size) {
  while (size) {
    long written = kernel(SYS_write, fd, bytes, size);
    if (written == -EAGAIN) kernel(SYS_poll, (&(struct pollfd){fd, POLLOUT, 0}), 1, -1);
    else if (written >= 0) bytes += written, size -= written;
    else if (written != -EINTR) return;  // the simulator has gone
  }
}

[[noreturn]] static void end_with(const char *marker, const char *text) {
  char line[1024];
  write_all(2, line, snprintf(line, sizeof line, "\n%s: %.900s\n", marker, text));
  for (;;) kernel(SYS_exit_group, 1);
}

void refuse(const char *format, ...) {
  char text[900];
  va_list values;
  va_start(values, format);
  vsnprintf(text, sizeof text, format, values);
  va_end(values);
  end_with("raftdeck cannot simulate this", text);
}

void fail(const char *what, long result) {
  char text[200];
  snprintf(text, sizeof text, result < 0 ? "%s (error %ld)" : "%s", what, -result);
  end_with("raftdeck: the adapter failed", text);
}

long must(const char *what, long result) {
  if (result < 0) fail(what, result);
  return result;
}

// Return the first line of a file in /proc about the thread whose turn it is.
static char *about_thread(pid_t life, const char *file, char text[static 128]) {
  snprintf(text, 128, "/proc/%d/task/%d/%s", life, shared->running, file);
  long fd = kernel(SYS_open, text, O_RDONLY), size = kernel(SYS_read, fd, text, 127);
  kernel(SYS_close, fd);
  text[size < 0 ? 0 : size] = 0;
  text[strcspn(text, "\n")] = 0;
  return text;
}

static bool is_asleep(pid_t life) {
  char text[128], *name_end = strrchr(about_thread(life, "stat", text), ')');
  return name_end && !strncmp(name_end, ") S", 3);
}

static Nanos processor_time(pid_t life) {
  clockid_t clock;
  struct timespec used = {0};
  if (!clock_getcpuclockid(life, &clock)) kernel(SYS_clock_gettime, clock, &used);
  return used.tv_sec * SECOND + used.tv_nsec;
}

typedef struct {
  long steps, asleep_looks;
  Nanos step_began, last_look;  // in CPU time
} Watch;

// Return the name of the thread whose turn it was. Later output on stderr would bury a refusal.
static char *stop_life(pid_t life, char name[static 128]) {
  about_thread(life, "comm", name);
  kernel(SYS_kill, life, SIGKILL);
  waitpid(life, nullptr, 0);
  return name;
}

static void look_at(pid_t life, Watch *watch) {
  char name[128], call[128];
  Nanos used = processor_time(life);
  if (watch->steps != shared->steps) *watch = (Watch){shared->steps, 0, used, -1};
  else if (!shared->waits_for_simulator && used == watch->last_look && is_asleep(life)) watch->asleep_looks++;
  else watch->asleep_looks = 0;
  watch->last_look = used;
  if (used - watch->step_began > BUSY_NS && shared->messages <= BUSY_MESSAGES)
    refuse("its thread \"%s\" has computed for 2 s, and virtual time passes only while all threads wait. If it spins"
           " on try_recv or an atomic variable, block or sleep in that loop. Otherwise look for an endless loop,"
           " or build with --release",
           stop_life(life, name));
  if (watch->asleep_looks > ASLEEP_LOOKS) {
    int number = atoi(about_thread(life, "syscall", call));
    refuse("its thread \"%s\" waits in the kernel, in system call %d; wait only for locks, channels, timers and pipes",
           stop_life(life, name), number);
  }
}

// Return how the life has ended, or -1 if the simulator has ended it with SIGUSR2.
static int watch_life(pid_t life, const sigset_t *signals) {
  Watch watch = {.steps = -1};
  for (int status;;) {
    if (sigtimedwait(signals, nullptr, &(struct timespec){0, LOOK_NS}) == SIGUSR2) {
      kernel(SYS_kill, life, SIGKILL);
      waitpid(life, &status, 0);
      return -1;
    }
    if (must("it lost the process of a life", kernel(SYS_wait4, life, &status, WNOHANG))) return status;
    look_at(life, &watch);
  }
}

static void show_unsent(void) {
  static const char marker[] = "\nraftdeck: unsent output: ";
  size_t size = shared->output_size < UNSENT_BYTES ? shared->output_size : UNSENT_BYTES;
  char *last = shared->output + shared->output_size - size;
  if (!size) return;
  for (size_t i = 0; i < size; i++)
    if (last[i] == '\n') last[i] = '\r';
  write_all(2, marker, sizeof marker - 1);
  write_all(2, last, size);
  write_all(2, "\n", 1);
}

[[noreturn]] static void end_as(int status) {
  int number = WIFSIGNALED(status) ? WTERMSIG(status) : 0;
  if (number == SIGSYS || (shared->is_in_adapter && (number == SIGSEGV || number == SIGBUS)))
    fail(strsignal(number), 0);
  show_unsent();
  if (number) {
    prctl(PR_SET_DUMPABLE, 0);  // keep the core file of the life
    signal(number, SIG_DFL);
    raise(number);
  }
  _exit(number ? 128 + number : WEXITSTATUS(status));
}

// Returns in each life, with its `init` in `shared->line`.
void fork_lives(void) {
  shared = (Shared *)must("it got no memory", kernel(SYS_mmap, 0, sizeof *shared, PROT_READ | PROT_WRITE,
                                                    MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1));
  if (getenv("RAFTDECK_CHECK")) {  // see binaries.py
    catch_calls();
    write_all(1, "loaded", 6);
    _exit(0);
  }
  if (!read_line()) _exit(0);
  if (getenv("RAFTDECK_DEBUGGED")) return;  // a debugger is attached to this very process
  sigset_t signals, before;
  sigemptyset(&signals);
  sigaddset(&signals, SIGCHLD);
  sigaddset(&signals, SIGUSR2);
  sigprocmask(SIG_BLOCK, &signals, &before);
  for (;;) {
    shared->has_next_init = shared->is_in_adapter = false;
    shared->output_size = 0;
    pid_t life = fork();
    if (!must("it cannot fork", life < 0 ? -errno : life)) break;
    int status = watch_life(life, &signals);
    if (status < 0) {
      shared->output_size = 0;
      send_done(NEVER);
      if (!read_line()) _exit(0);
    } else if (!shared->has_next_init) {
      end_as(status);
    }
  }
  sigprocmask(SIG_SETMASK, &before, nullptr);
  prctl(PR_SET_PDEATHSIG, SIGKILL);
}
