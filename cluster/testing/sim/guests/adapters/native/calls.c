// Decides each system call that can wait, differ between two runs, or reach beyond the process.
//
// The C library calls the kernel directly from its locks and streams, and so do some crates. A seccomp filter turns
// those calls into the signal SIGSYS, whose handler runs on the calling thread. The filter lets `call_kernel` pass.
#include "adapter.h"

#include <fcntl.h>
#include <linux/filter.h>
#include <linux/sched.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/times.h>
#include <sys/un.h>
#include <ucontext.h>

#define CLONE3 435  // older headers lack these three
#define IO_URING_SETUP 425
#define EPOLL_PWAIT2 441
#define SIGSYS_BIT ((uint64_t)1 << (SIGSYS - 1))
#define TICK_NS (10 * MS)               // of `times`
#define MAPPINGS_BEGIN 0x200000000000  // far from where Linux puts programs and libraries
#define MAPPINGS_END 0x400000000000
#define MAPPING_BYTES (2L << 20)  // each begins at a multiple

pid_t real_pid, virtual_pid;
long calls;

extern const char after_system_call[] __attribute__((visibility("hidden")));
__asm__(".pushsection .text\n.globl call_kernel\n.hidden call_kernel\n.type call_kernel, @function\n"
        "call_kernel:\n.cfi_startproc\n"
        "mov %rdi, %rax\nmov %rsi, %rdi\nmov %rdx, %rsi\nmov %rcx, %rdx\nmov %r8, %r10\nmov %r9, %r8\nmov 8(%rsp), %r9\n"
        "syscall\n.globl after_system_call\n.hidden after_system_call\nafter_system_call:\nret\n"
        ".cfi_endproc\n.size call_kernel, . - call_kernel\n.popsection");

// The calls that `decide` must see.
static const int CAUGHT[] = {
    SYS_futex, SYS_sched_yield, SYS_exit, SYS_nanosleep, SYS_clock_nanosleep, SYS_pause, SYS_rt_sigsuspend,
    SYS_rt_sigtimedwait, SYS_clock_gettime, SYS_gettimeofday, SYS_time, SYS_getrandom, SYS_sched_getaffinity,
    SYS_sched_setaffinity, SYS_mmap, SYS_mremap, SYS_brk, SYS_read, SYS_readv, SYS_recvfrom, SYS_recvmsg, SYS_write,
    SYS_writev, SYS_sendto, SYS_sendmsg, SYS_open, SYS_openat, SYS_close, SYS_poll, SYS_ppoll, SYS_select,
    SYS_pselect6, SYS_epoll_wait, SYS_epoll_pwait, EPOLL_PWAIT2, SYS_timerfd_create, SYS_timerfd_settime,
    SYS_timerfd_gettime, SYS_rt_sigprocmask, SYS_rt_sigaction, SYS_kill, SYS_tgkill, SYS_alarm, SYS_setitimer,
    SYS_timer_create, SYS_socket, SYS_bind, SYS_connect, SYS_clone, CLONE3, SYS_fork, SYS_vfork, SYS_execve,
    SYS_execveat, IO_URING_SETUP, SYS_fsync, SYS_fdatasync, SYS_sync, SYS_syncfs, SYS_msync, SYS_pwrite64, SYS_pwritev,
    SYS_pwritev2, SYS_times, SYS_fcntl, SYS_rt_sigqueueinfo, SYS_rt_tgsigqueueinfo, SYS_getpriority, SYS_setpriority,
    SYS_prlimit64, SYS_getpgid, SYS_getsid, SYS_sched_getparam, SYS_sched_setparam, SYS_sched_getscheduler,
    SYS_sched_setscheduler,
};

static Nanos after_ms(int ms) { return ms < 0 ? NEVER : clock_ns + ms * MS; }

static long sleep_for(clockid_t clock, int flags, const struct timespec *time) {
  if (!time) return -EFAULT;
  if (time->tv_sec < 0 || time->tv_nsec < 0 || time->tv_nsec >= SECOND) return -EINVAL;
  wait_until(nullptr, nullptr, flags & TIMER_ABSTIME ? at(clock, time) : after(time));
  return 0;
}

// Both calls leave the remaining time in their argument.
static long select_files(const Call *call) {
  long *limit = (long *)call->arg[4], unit = call->number == SYS_select ? US : 1;
  Nanos due = limit ? after(&(struct timespec){limit[0], limit[1] * unit}) : NEVER;
  long found = wait_for_select(call, due);
  if (due != NEVER) {
    struct timespec left = timespec_of(due > clock_ns ? due - clock_ns : 0);
    limit[0] = left.tv_sec, limit[1] = left.tv_nsec / unit;
  }
  return found;
}

static long tell_time(const Call *call) {
  const long *arg = call->arg;
  struct timespec now = timespec_of(read_clock(call->number == SYS_clock_gettime ? arg[0] : CLOCK_REALTIME));
  if (call->number == SYS_time) return arg[0] ? *(time_t *)arg[0] = now.tv_sec : now.tv_sec;
  if (call->number == SYS_clock_gettime) *(struct timespec *)arg[1] = now;
  else if (arg[0]) *(struct timeval *)arg[0] = (struct timeval){now.tv_sec, now.tv_nsec / US};
  return 0;
}

static long tell_ticks(struct tms *used) {
  if (used) *used = (struct tms){.tms_utime = clock_ns / TICK_NS};
  return read_clock(CLOCK_MONOTONIC) / TICK_NS;
}

// The kernel knows no virtual id, and takes 0 for the caller.
static long pass_with_id(Call call, int place) {
  if ((pid_t)call.arg[place] >= virtual_pid) call.arg[place] = 0;
  return pass(&call);
}

// Programs hash and sort addresses. Those that Linux chooses depend on the machine.
static long next_address(size_t size) {
  static long next = MAPPINGS_BEGIN;
  if (size > (size_t)(MAPPINGS_END - next)) return 0;
  long address = next;
  next += (size / MAPPING_BYTES + 1) * MAPPING_BYTES;
  return address;
}

static long map_memory(Call call) {
  if (!call.arg[0] && !(call.arg[3] & MAP_FIXED)) call.arg[0] = next_address(call.arg[1]);
  return pass(&call);
}

static long remap_memory(Call call) {
  if (call.arg[3] == MREMAP_MAYMOVE && call.arg[2] > call.arg[1] && (call.arg[4] = next_address(call.arg[2])))
    call.arg[3] |= MREMAP_FIXED;
  return pass(&call);
}

// The kernel kills a thread that meets the filter while it blocks SIGSYS.
static long mask_signals(Call call) {
  uint64_t mask;
  if (call.arg[1]) mask = *(uint64_t *)call.arg[1] & ~SIGSYS_BIT, call.arg[1] = (long)&mask;
  return pass(&call);
}

static long handle_signal(Call call) {
  struct {
    uint64_t handler, flags, restorer, mask;
  } action;
  if (call.arg[1]) {
    memcpy(&action, (void *)call.arg[1], sizeof action);
    action.mask &= ~SIGSYS_BIT;
    call.arg[1] = (int)call.arg[0] == SIGSYS ? 0 : (long)&action;
  }
  return pass(&call);
}

[[noreturn]] static void refuse_signal(void) {
  refuse("it sends a signal to another thread or process; use a channel or a condition variable");
}

static bool is_blocked(int number) {
  uint64_t mask;
  kernel(SYS_rt_sigprocmask, SIG_BLOCK, 0, &mask, 8);
  return mask >> ((number - 1) & 63) & 1;
}

// A handler on another thread would run out of turn. A signal to the process is for another if the caller blocks it.
static long send_signal(pid_t process, pid_t thread, int number) {
  bool is_own = process == real_pid || process == virtual_pid;
  if (!number) return is_own ? 0 : kernel(SYS_kill, process, 0);
  pid_t caller = kernel(SYS_gettid);
  if (!is_own || (thread ? thread != caller && thread != virtual_pid + thread_number() : is_blocked(number)))
    refuse_signal();
  shared->is_in_adapter = false;
  return kernel(SYS_tgkill, real_pid, caller, number);
}

// Only a signal that is already pending can end this wait.
static long suspend(uint64_t mask) {
  uint64_t pending;
  kernel(SYS_rt_sigpending, &pending, 8);
  if (!(pending & ~mask)) return wait_until(nullptr, nullptr, NEVER);
  shared->is_in_adapter = false;
  return kernel(SYS_rt_sigsuspend, &(uint64_t){mask & ~SIGSYS_BIT}, 8);
}

static long control_file(const Call *call) {
  if ((int)call->arg[1] == F_SETOWN || (int)call->arg[1] == F_SETOWN_EX)
    refuse("it waits for input with SIGIO; use poll, or a read that blocks");
  return pass(call);
}

static long await_signal(const Call *call) {
  long number = kernel(SYS_rt_sigtimedwait, call->arg[0], call->arg[1], &(struct timespec){0}, call->arg[3]);
  if (number == -EAGAIN) wait_until(nullptr, nullptr, after((struct timespec *)call->arg[2]));
  return number;
}

// The C library tries a local socket when it looks up a user, and goes on without it.
static long use_socket(const Call *call) {
  const struct sockaddr_un *address = (const struct sockaddr_un *)call->arg[1];
  if (call->number == SYS_socket && (int)call->arg[0] == AF_UNIX) return pass(call);
  if (call->number == SYS_connect && address->sun_family == AF_UNIX && !strncmp(address->sun_path, "/var/run/nscd/", 14))
    return -ENOENT;
  refuse("it uses a socket; send all messages through stdin and stdout");
}

static long decide(const Call *call) {
  const long *arg = call->arg;
  switch (call->number) {
    case SYS_futex: return futex(call);
    case SYS_sched_yield: yield(); return 0;
    case SYS_exit: leave(); return pass(call);
    case SYS_nanosleep: return sleep_for(CLOCK_MONOTONIC, 0, (void *)arg[0]);
    case SYS_clock_nanosleep: return sleep_for(arg[0], arg[1], (void *)arg[2]);
    case SYS_pause: return wait_until(nullptr, nullptr, NEVER);
    case SYS_rt_sigsuspend: return suspend(*(uint64_t *)arg[0]);
    case SYS_rt_sigtimedwait: return await_signal(call);

    case SYS_clock_gettime: case SYS_gettimeofday: case SYS_time: return tell_time(call);
    case SYS_times: return tell_ticks((void *)arg[0]);
    case SYS_getrandom: fill_random((void *)arg[0], arg[1]); return arg[1];
    case SYS_getpid: return virtual_pid;  // the filter lets these two pass, as the C library needs the real ones
    case SYS_gettid: return virtual_pid + thread_number();
    case SYS_sched_getaffinity: return (unsigned)arg[1] < 8 ? -EINVAL : (*(uint64_t *)arg[2] = (1 << PROCESSORS) - 1, 8);
    case SYS_sched_setaffinity: return 0;
    case SYS_getpriority: case SYS_setpriority: return pass_with_id(*call, 1);
    case SYS_prlimit64: case SYS_getpgid: case SYS_getsid: case SYS_sched_getparam: case SYS_sched_setparam:
    case SYS_sched_getscheduler: case SYS_sched_setscheduler: return pass_with_id(*call, 0);
    case SYS_mmap: return map_memory(*call);
    case SYS_mremap: return remap_memory(*call);
    case SYS_brk: return kernel(SYS_brk, 0);  // malloc then uses mmap

    case SYS_read: case SYS_readv: case SYS_recvfrom: case SYS_recvmsg: return read_file(call);
    case SYS_write: case SYS_writev: case SYS_sendto: case SYS_sendmsg: return write_file(call);
    case SYS_fsync: case SYS_fdatasync: case SYS_sync: case SYS_syncfs: case SYS_msync:
    case SYS_pwrite64: case SYS_pwritev: case SYS_pwritev2: flush_output(); return pass(call);
    case SYS_open: return open_file(call, (char *)arg[0]);
    case SYS_openat: return open_file(call, (char *)arg[1]);
    case SYS_close: close_timer(arg[0]); return pass(call);
    case SYS_fcntl: return control_file(call);
    case SYS_poll: return wait_for_poll(call, after_ms(arg[2]));
    case SYS_ppoll: return wait_for_poll(call, after((void *)arg[2]));
    case SYS_select: case SYS_pselect6: return select_files(call);
    case SYS_epoll_wait: case SYS_epoll_pwait: return wait_for_epoll(call, after_ms(arg[3]));
    case EPOLL_PWAIT2: return wait_for_epoll(call, after((void *)arg[3]));
    case SYS_timerfd_create: case SYS_timerfd_settime: case SYS_timerfd_gettime: return timer_call(call);

    case SYS_rt_sigprocmask: return mask_signals(*call);
    case SYS_rt_sigaction: return handle_signal(*call);
    case SYS_kill: return send_signal(arg[0], 0, arg[1]);
    case SYS_tgkill: return send_signal(arg[0], arg[1], arg[2]);
    case SYS_rt_sigqueueinfo: case SYS_rt_tgsigqueueinfo: refuse_signal();

    case CLONE3: return -ENOSYS;  // the filter can read only the flags of `clone`, which the C library tries next
    case SYS_socket: case SYS_bind: case SYS_connect: return use_socket(call);
    case SYS_alarm: case SYS_setitimer: case SYS_timer_create:
      if (call->number == SYS_alarm && !(unsigned)arg[0]) return 0;
      refuse("it uses a signal as a timer; sleep instead, or wait with a timeout");
    case SYS_clone: case SYS_fork: case SYS_vfork: case SYS_execve: case SYS_execveat:
      refuse("it starts another process; do that work in the node's own process, or give --bin the program that it starts");
    case IO_URING_SETUP: refuse("it uses io_uring, which works out of turn; use ordinary reads and writes");
    default: return pass(call);
  }
}

long emulate(Call call) {
  if (is_scheduled()) {
    shared->is_in_adapter = true;
    calls++;
    long result = decide(&call);
    shared->is_in_adapter = false;
    return result;
  }
  if (!real_pid) return pass(&call);  // no life has begun
  // A new thread prepares itself beside its creator. It may wait for a lock of that one, which wakes no real futex.
  check_new_thread();
  if (call.number == SYS_futex) return kernel(SYS_sched_yield);
  return call.number == SYS_rt_sigprocmask ? mask_signals(call) : pass(&call);
}

static struct sock_filter load(unsigned offset) { return (struct sock_filter)BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offset); }

static struct sock_filter test(int kind, unsigned value, int skip_if_true, int skip_if_false) {
  return (struct sock_filter)BPF_JUMP(BPF_JMP | kind | BPF_K, value, skip_if_true, skip_if_false);
}

static struct sock_filter verdict(unsigned action) { return (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, action); }

static void on_caught_call(int number, siginfo_t *cause, void *saved) {
  ucontext_t *context = saved;
  greg_t *r = context->uc_mcontext.gregs;
  if (cause->si_code <= 0) return (void)number;  // somebody has sent the signal
  Call call = {cause->si_syscall, {r[REG_RDI], r[REG_RSI], r[REG_RDX], r[REG_R10], r[REG_R8], r[REG_R9]}};
  r[REG_RAX] = emulate(call);
  // The return from a handler restores the saved mask.
  if (call.number == SYS_rt_sigprocmask) kernel(SYS_rt_sigprocmask, SIG_BLOCK, 0, &context->uc_sigmask, 8);
}

void catch_calls(void) {
  const unsigned place = offsetof(struct seccomp_data, instruction_pointer);
  const uintptr_t own = (uintptr_t)after_system_call;
  struct sock_filter code[COUNT(CAUGHT) + 16], *end = code;
  *end++ = load(place);
  *end++ = test(BPF_JEQ, (uint32_t)own, 0, 3);
  *end++ = load(place + 4);
  *end++ = test(BPF_JEQ, own >> 32, 0, 1);
  *end++ = verdict(SECCOMP_RET_ALLOW);
  *end++ = load(offsetof(struct seccomp_data, nr));
  *end++ = test(BPF_JEQ, SYS_clone, 0, 4);
  *end++ = load(offsetof(struct seccomp_data, args));
  *end++ = test(BPF_JSET, CLONE_THREAD, 0, 1);
  *end++ = verdict(SECCOMP_RET_ALLOW);
  *end++ = verdict(SECCOMP_RET_TRAP);
  for (size_t i = 0; i < COUNT(CAUGHT); i++) *end++ = test(BPF_JEQ, CAUGHT[i], COUNT(CAUGHT) - i, 0);
  *end++ = verdict(SECCOMP_RET_ALLOW);
  *end++ = verdict(SECCOMP_RET_TRAP);
  sigaction(SIGSYS, &(struct sigaction){.sa_sigaction = on_caught_call, .sa_flags = SA_SIGINFO | SA_NODEFER}, nullptr);
  kernel(SYS_rt_sigprocmask, SIG_SETMASK, &(uint64_t){0}, 0, 8);
  kernel(SYS_prctl, PR_SET_NO_NEW_PRIVS, 1);
  long result = kernel(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_SPEC_ALLOW,
                       (&(struct sock_fprog){end - code, code}));
  if (result) refuse("the adapter needs a seccomp filter, which this system refuses (%s)", strerror(-result));
}
