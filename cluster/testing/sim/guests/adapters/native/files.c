// Descriptors stay real. The adapter only makes sure that no call waits in the kernel: it asks whether the
// descriptor is ready, and otherwise waits in the scheduler.
#include "adapter.h"

#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <stdio.h>
#include <sys/select.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/timerfd.h>
#include <sys/uio.h>

#define TIMERS_MAX 1024

static struct stat stdout_status, stderr_status;

void note_streams(void) {
  kernel(SYS_fstat, 1, &stdout_status);
  kernel(SYS_fstat, 2, &stderr_status);
}

static bool is_same(const struct stat *one, const struct stat *other) {
  return one->st_ino == other->st_ino && one->st_dev == other->st_dev;
}

static bool is_random(const struct stat *file) {
  return S_ISCHR(file->st_mode) && (file->st_rdev == makedev(1, 8) || file->st_rdev == makedev(1, 9));
}

static bool is_ready(const void *subject) {
  struct pollfd wanted = *(const struct pollfd *)subject;
  return kernel(SYS_poll, &wanted, 1, 0) > 0;
}

static bool may_wait(const Call *call) {
  long number = call->number;
  long flags = number == SYS_recvfrom || number == SYS_sendto   ? call->arg[3]
               : number == SYS_recvmsg || number == SYS_sendmsg ? call->arg[2]
                                                                : 0;
  return !(flags & MSG_DONTWAIT) && !(kernel(SYS_fcntl, call->arg[0], F_GETFL) & O_NONBLOCK);
}

// The kernel rounds such a limit to its own ticks, which differ between machines.
static void refuse_limit(int fd, int option) {
  struct timeval limit = {0};
  kernel(SYS_getsockopt, fd, SOL_SOCKET, option, &limit, &(socklen_t){sizeof limit});
  if (limit.tv_sec || limit.tv_usec) refuse("it waits for a socketpair that has a timeout; use poll or a channel");
}

// Return false if the call must fail with EAGAIN.
static bool await_file(const Call *call, short event) {
  struct pollfd wanted = {call->arg[0], event, 0};
  if (is_ready(&wanted)) return true;
  if (!may_wait(call)) return wait_until(is_ready, &wanted, 0);
  refuse_limit(wanted.fd, event == POLLIN ? SO_RCVTIMEO : SO_SNDTIMEO);
  return wait_until(is_ready, &wanted, NEVER);
}

// Give each buffer of a read or a write to a function, and return their total size.
static long each_buffer(const Call *call, void (*use)(void *, size_t)) {
  bool has_many = call->number == SYS_readv || call->number == SYS_writev;
  struct iovec one = {(void *)call->arg[1], call->arg[2]}, *parts = has_many ? one.iov_base : &one;
  long total = 0;
  for (int i = 0; i < (has_many ? (int)call->arg[2] : 1); total += parts[i++].iov_len)
    use(parts[i].iov_base, parts[i].iov_len);
  return total;
}

long read_file(const Call *call) {
  struct stat file;
  if (kernel(SYS_fstat, call->arg[0], &file) || S_ISREG(file.st_mode)) return pass(call);
  if (is_random(&file)) return each_buffer(call, fill_random);
  if (call->number == SYS_read && !call->arg[2]) return pass(call);
  feed_stdin();
  return await_file(call, POLLIN) ? pass(call) : -EAGAIN;
}

static void send_buffer(void *bytes, size_t size) { send_output(bytes, size); }

static long write_without_waiting(const Call *call) {
  long flags = kernel(SYS_fcntl, call->arg[0], F_GETFL);
  kernel(SYS_fcntl, call->arg[0], F_SETFL, flags | O_NONBLOCK);
  long written = pass(call);
  kernel(SYS_fcntl, call->arg[0], F_SETFL, flags);
  return written;
}

// As in the kernel, a blocking write of one buffer returns when all of it is in the pipe.
static long write_pipe(Call rest) {
  bool has_one_buffer = rest.number == SYS_write || rest.number == SYS_sendto;
  for (long total = 0;;) {
    long written = write_without_waiting(&rest);
    if (written == -EAGAIN && await_file(&rest, POLLOUT) && may_wait(&rest)) continue;
    if (written < 0) return total ? total : written;
    total += written, rest.arg[1] += written;
    if (!has_one_buffer || !(rest.arg[2] -= written) || !may_wait(&rest)) return total;
  }
}

long write_file(const Call *call) {
  struct stat file;
  if (kernel(SYS_fstat, call->arg[0], &file)) return pass(call);
  if (is_same(&file, &stdout_status)) return each_buffer(call, send_buffer);
  if (S_ISREG(file.st_mode) && kernel(SYS_fcntl, call->arg[0], F_GETFL) & O_DSYNC) flush_output();
  if (!is_same(&file, &stderr_status))
    return S_ISFIFO(file.st_mode) || S_ISSOCK(file.st_mode) ? write_pipe(*call) : pass(call);
  shared->waits_for_simulator = true;
  long written = pass(call);
  shared->waits_for_simulator = false;
  return written;
}

// The directory of the virtual process id stands for /proc/self.
static long open_with_id(Call call, const char *path) {
  char own[32], real[256];
  size_t size = snprintf(own, sizeof own, "/proc/%d/", virtual_pid);
  if (path && !strncmp(path, own, size)) {
    snprintf(real, sizeof real, "/proc/self/%s", path + size);
    call.arg[call.number == SYS_openat] = (long)real;
  }
  return pass(&call);
}

// The files that tell the number of processors are the same on every machine.
long open_file(const Call *call, const char *path) {
  if (path && !strcmp(path, "/proc/self/cgroup")) return -ENOENT;
  if (!path || (strcmp(path, "/sys/devices/system/cpu/online") && strcmp(path, "/sys/devices/system/cpu/possible")))
    return open_with_id(*call, path);
  char text[16];
  int ends[2];
  must("it got no pipe", kernel(SYS_pipe2, ends, O_CLOEXEC));
  write_all(ends[1], text, snprintf(text, sizeof text, "0-%d\n", PROCESSORS - 1));
  kernel(SYS_close, ends[1]);
  return ends[0];
}

long wait_for_epoll(const Call *call, Nanos due) {
  for (struct pollfd wanted = {call->arg[0], POLLIN, 0};;) {
    long found = kernel(SYS_epoll_wait, call->arg[0], call->arg[1], call->arg[2], 0);
    if (found > 0) count_poll(CHEAP_POLL);  // an event that nobody clears makes a polling loop too
    if (found || !wait_until(is_ready, &wanted, due)) return found;
  }
}

static long poll_now(const Call *call) { return kernel(SYS_poll, call->arg[0], call->arg[1], 0); }

static bool has_polled(const void *call) { return poll_now(call); }

long wait_for_poll(const Call *call, Nanos due) {
  count_poll(CHEAP_POLL);
  wait_until(has_polled, call, due);
  return poll_now(call);
}

static bool has_selected(const void *subject) {
  const long *arg = ((const Call *)subject)->arg;
  fd_set copies[3], *sets[3];
  for (int i = 0; i < 3; i++)
    sets[i] = arg[1 + i] ? memcpy(&copies[i], (void *)arg[1 + i], ((int)arg[0] + 63) / 64 * 8) : nullptr;
  return kernel(SYS_select, arg[0], sets[0], sets[1], sets[2], &(struct timeval){0});
}

long wait_for_select(const Call *call, Nanos due) {
  if ((unsigned)call->arg[0] > FD_SETSIZE) return -EINVAL;
  count_poll(CHEAP_POLL);
  wait_until(has_selected, call, due);
  return kernel(SYS_select, call->arg[0], call->arg[1], call->arg[2], call->arg[3], &(struct timeval){0});
}

// A timerfd is an eventfd to which the scheduler adds. Both read as a count of 8 bytes.
typedef struct {
  int fd;
  clockid_t clock;
  Nanos due, interval;
} Timer;
static Timer timers[TIMERS_MAX];
static int timer_count;

static Timer *timer_of(int fd) {
  for (int i = 0; i < timer_count; i++)
    if (timers[i].fd == fd) return &timers[i];
  return nullptr;
}

void close_timer(int fd) {
  Timer *timer = timer_of(fd);
  if (timer) *timer = timers[--timer_count];
}

// Return when the next one is due.
Nanos ring_timers(void) {
  Nanos next = NEVER;
  for (Timer *timer = timers; timer < timers + timer_count; timer++) {
    if (timer->due <= clock_ns) {
      int64_t times = timer->interval ? 1 + (clock_ns - timer->due) / timer->interval : 1;
      kernel(SYS_write, timer->fd, &times, sizeof times);
      timer->due = timer->interval ? timer->due + times * timer->interval : NEVER;
    }
    if (timer->due < next) next = timer->due;
  }
  return next;
}

static void set_timer(Timer *timer, int flags, struct itimerspec setting) {
  const struct timespec *value = &setting.it_value;
  Nanos repeat = after(&setting.it_interval);
  if (is_ready(&(struct pollfd){timer->fd, POLLIN, 0})) kernel(SYS_read, timer->fd, &(uint64_t){0}, 8);
  timer->interval = repeat == NEVER ? 0 : repeat - clock_ns;
  if (!value->tv_sec && !value->tv_nsec) timer->due = NEVER;
  else timer->due = flags & TFD_TIMER_ABSTIME ? at(timer->clock, value) : after(value);
}

long timer_call(const Call *call) {
  if (call->number == SYS_timerfd_create) {
    if (timer_count == TIMERS_MAX) refuse("it has more than %d timerfds at once; use fewer", TIMERS_MAX);
    long fd = kernel(SYS_eventfd2, 0, call->arg[1]);
    if (fd >= 0) timers[timer_count++] = (Timer){fd, call->arg[0], NEVER, 0};
    return fd;
  }
  Timer *timer = timer_of(call->arg[0]);
  if (!timer) refuse("it uses a duplicate of a timerfd; use the descriptor that timerfd_create has returned");
  ring_timers();
  Nanos left = timer->due == NEVER ? 0 : timer->due - clock_ns;
  struct itimerspec before = {timespec_of(timer->interval), timespec_of(left)};
  bool sets = call->number == SYS_timerfd_settime;
  if (sets) set_timer(timer, call->arg[1], *(struct itimerspec *)call->arg[2]);
  if (call->arg[sets ? 3 : 1]) *(struct itimerspec *)call->arg[sets ? 3 : 1] = before;
  return 0;
}
