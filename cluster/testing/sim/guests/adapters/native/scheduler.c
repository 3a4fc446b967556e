// Lets one thread run at a time. When it waits, the seed chooses the next among those that can run.
#include "adapter.h"

#include <dlfcn.h>
#include <linux/futex.h>
#include <pthread.h>
#include <signal.h>

#define THREADS_MAX 16384
#define POLLS_MAX 20000  // so many in one step show that the program polls in a loop
#define LOOP_POLLS 32    // from then on, a thread pauses after so many without output
#define TURN_POLLS 256   // until then, it lets the others run after so many
#define VAIN_WAKES 2     // a thread that has woken so often only to wait again runs before its next waker goes on

typedef struct Thread {
  int has_turn;  // a real futex
  int number, polls;
  pid_t id;
  // It can run from the time `due` on, or once the condition holds.
  Nanos due;
  Condition *condition;
  const void *subject;
  const int *futex;
  int expected, vain_wakes;
  long woke_at_call;
  bool is_paused;
  void *(*routine)(void *);
  void *argument;
  struct Thread *next_free;
} Thread;

static Thread slots[THREADS_MAX], *free_slots, *threads[THREADS_MAX], *leaving;
static Thread *const first = &slots[0];
static int used_slots, count, created, starting, step_polls;
static thread_local Thread *self __attribute__((tls_model("initial-exec")));

bool is_scheduled(void) { return self; }

int thread_number(void) { return self->number; }

static Thread *add_thread(void) {
  Thread *thread = free_slots;
  if (thread) free_slots = thread->next_free;
  else if (used_slots < THREADS_MAX) thread = &slots[used_slots++];
  else refuse("it has more than %d threads at once; let them end, or use a pool", THREADS_MAX);
  *thread = (Thread){.number = created++};
  return threads[count++] = thread;
}

static void remove_thread(Thread *thread) {
  int place = 0;
  while (threads[place] != thread) place++;
  memmove(threads + place, threads + place + 1, (--count - place) * sizeof *threads);
}

static void await_turn(void) {
  while (!__atomic_exchange_n(&self->has_turn, 0, __ATOMIC_ACQUIRE))
    kernel(SYS_futex, &self->has_turn, FUTEX_WAIT_PRIVATE, 0);
  shared->running = self->id;
}

static void give_turn(Thread *thread) {
  __atomic_store_n(&thread->has_turn, 1, __ATOMIC_RELEASE);
  kernel(SYS_futex, &thread->has_turn, FUTEX_WAKE_PRIVATE, 1);
}

static void end_step(Nanos wake) {
  bool has_message = next_step(wake);
  step_polls = 0;
  for (int i = 0; i < count; i++) {
    threads[i]->polls = 0;
    if (has_message && threads[i]->is_paused) threads[i]->due = 0;
  }
}

// Return a thread that can run, and let time pass until there is one. `last_resort` comes after all others.
static Thread *choose(Thread *last_resort) {
  static Thread *ready[THREADS_MAX];
  for (;;) {
    int found = 0;
    feed_stdin();
    Nanos wake = ring_timers();
    for (int i = 0; i < count; i++) {
      Thread *thread = threads[i];
      if (thread == last_resort) continue;
      if (thread->due <= clock_ns || (thread->condition && thread->condition(thread->subject))) ready[found++] = thread;
      else if (thread->due < wake) wake = thread->due;
    }
    if (found) return ready[draw_turn() % found];
    if (last_resort) return last_resort;
    if (is_in_this_step(wake)) clock_ns = wake;
    else end_step(wake);
  }
}

static void switch_to(Thread *next) {
  if (next == self) return;
  give_turn(next);
  await_turn();
}

static void sleep_until(Nanos due) {
  self->due = due;
  switch_to(choose(nullptr));
  self->due = 0;
}

static void pause_loop(void) {
  is_polling = self->is_paused = true;
  Nanos end = end_of_pause();
  sleep_until(end > clock_ns ? end : clock_ns + 1);
  self->is_paused = false;
}

// The program has looked for something without waiting. Time must pass if it does so in a loop.
void count_poll(PollCost cost) {
  step_polls += cost;
  self->polls++;
  if (self->polls > LOOP_POLLS && (is_polling || step_polls > POLLS_MAX)) pause_loop();
  else if (self->polls % TURN_POLLS == 0) switch_to(choose(self));
}

void forget_polls(void) { self->polls = step_polls = 0; }

void yield(void) {
  count_poll(SYSTEM_POLL);
  switch_to(choose(self));
}

// Return whether the condition holds, or false at the time `due`. Without a condition, this is a sleep.
bool wait_until(Condition *condition, const void *subject, Nanos due) {
  if (condition && condition(subject)) return true;
  if (due <= clock_ns) {
    yield();
  } else {
    self->condition = condition, self->subject = subject;
    sleep_until(due);
    self->condition = nullptr;
  }
  return condition && condition(subject);
}

static bool is_woken(const void *thread) { return !((const Thread *)thread)->futex; }

static long wait_at_futex(const int *word, int expected, Nanos due) {
  if (*word != expected) return -EAGAIN;
  self->futex = word, self->expected = expected;
  self->vain_wakes = self->woke_at_call == calls - 1 ? self->vain_wakes + 1 : 0;
  bool has_woken = wait_until(is_woken, self, due);
  self->futex = nullptr, self->woke_at_call = has_woken ? calls : -1;
  return has_woken ? 0 : -ETIMEDOUT;
}

// Linux does not promise which waiters wake, so the search begins at a random thread.
// A loop that pauses while it holds a lock would take it again before each waiter, as no real thread can for ever.
static long wake_at_futex(const int *word, int most) {
  int woken = 0, start = draw_turn() % count;
  Thread *starved = nullptr;
  for (int i = 0; i < count && (!woken || woken < most); i++) {
    Thread *thread = threads[(start + i) % count];
    if (thread->futex != word) continue;
    thread->futex = nullptr, woken++;
    if (thread->vain_wakes >= VAIN_WAKES) starved = thread;
  }
  if (starved) switch_to(starved);
  return woken;
}

long futex(const Call *call) {
  const int *word = (const int *)call->arg[0];
  const struct timespec *timeout = (const struct timespec *)call->arg[3];
  int operation = call->arg[1], value = call->arg[2];
  switch (operation & FUTEX_CMD_MASK) {
    case FUTEX_WAIT:
      return wait_at_futex(word, value, after(timeout));
    case FUTEX_WAIT_BITSET:
      return wait_at_futex(word, value, at(operation & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC, timeout));
    case FUTEX_WAKE:
      return wake_at_futex(word, value);
    case FUTEX_WAKE_BITSET:  // each waiter must tolerate a wakeup that was meant for another
    case FUTEX_REQUEUE:
    case FUTEX_CMP_REQUEUE:
      return wake_at_futex(word, THREADS_MAX);
    default:
      refuse("it uses futex operation %d, as a lock with priority inheritance does; use a plain lock",
             operation & FUTEX_CMD_MASK);
  }
}

void begin_threads(void) {
  self = add_thread();
  shared->running = self->id = kernel(SYS_gettid);
}

// A thread without a slot may only be on its way to `run_thread`.
void check_new_thread(void) {
  if (!__atomic_load_n(&starting, __ATOMIC_SEQ_CST))
    refuse("it starts a thread without pthread_create; use that function");
}

static void *run_thread(void *slot) {
  self = slot;
  self->id = kernel(SYS_gettid);
  __atomic_sub_fetch(&starting, 1, __ATOMIC_SEQ_CST);
  await_turn();
  shared->is_in_adapter = false;
  return self->routine(self->argument);
}

EXPORTED int pthread_create(pthread_t *id, const pthread_attr_t *options, void *(*routine)(void *), void *argument) {
  if (!self) refuse("one of its libraries starts a thread while it is loaded; link without that library");
  typeof(pthread_create) *create = dlsym(RTLD_NEXT, "pthread_create");
  Thread *thread = add_thread();
  thread->routine = routine, thread->argument = argument;
  thread->due = NEVER;  // `create` may wait for a lock before the thread exists
  __atomic_add_fetch(&starting, 1, __ATOMIC_SEQ_CST);
  int error = create(id, options, run_thread, thread);
  if (error == EAGAIN) fail("the system has no room for another thread", -error);
  if (error) {
    __atomic_sub_fetch(&starting, 1, __ATOMIC_SEQ_CST);
    remove_thread(thread);
  }
  thread->due = 0;
  return error;
}

// The caller is about to make the system call `exit`.
void leave(void) {
  remove_thread(leaving = self);
  give_turn(first);
}

// The first thread runs nothing of the program after `main` has begun. It waits until each thread that leaves is
// really gone: only then does the kernel clear the word for which `pthread_join` waits, and may the stack be reused.
void bury_threads(void) {
  kernel(SYS_rt_sigprocmask, SIG_BLOCK, &(uint64_t){UINT64_MAX}, 0, 8);
  remove_thread(first);
  while (count) {
    switch_to(choose(nullptr));
    for (int tries = 0; !kernel(SYS_tgkill, real_pid, leaving->id, 0); tries++)
      tries < 4 ? kernel(SYS_sched_yield) : kernel(SYS_nanosleep, (&(struct timespec){0, 10 * US}));
    leaving->next_free = free_slots, free_slots = leaving;
    for (int i = 0; i < count; i++)
      if (threads[i]->futex && *threads[i]->futex != threads[i]->expected) threads[i]->futex = nullptr;
  }
  for (;;) kernel(SYS_exit_group, 0);
}
