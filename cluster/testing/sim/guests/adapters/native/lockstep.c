// Speaks the simulator's protocol on behalf of the program, and derives its time and random numbers from that.
//
// The program's stdin is a real pipe that the adapter fills, so every way to read it or wait for it works.
#include "adapter.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>

#define EPOCH_NS (1700000000 * SECOND)
#define UPTIME_NS (1000 * SECOND)
#define SECONDS_MAX ((Nanos)1 << 32)  // a longer wait never ends
#define SLACK_NS (50 * US)            // the shortest wait, as on Linux
#define PAUSE_MS_MAX 8
#define CHUNK_BYTES (64 << 10)
#define FIRST_OWN_FD 201  // above the program's, and below every usual limit

Nanos clock_ns;
bool is_polling;

static int from_simulator = 0, to_simulator = 1, to_stdin;
static bool is_probe;  // see choice.py
static char name[32];
static int64_t now_ms, active_ms;
static Nanos phase_ns;
static uint64_t turns, randomness;
static struct {
  char *bytes;
  size_t begin, end, capacity;
} inbox;

// SplitMix64.
static uint64_t draw(uint64_t *state) {
  uint64_t bits = *state += 0x9E3779B97F4A7C15;
  bits = (bits ^ bits >> 30) * 0xBF58476D1CE4E5B9;
  bits = (bits ^ bits >> 27) * 0x94D049BB133111EB;
  return bits ^ bits >> 31;
}

uint64_t draw_turn(void) { return draw(&turns); }

void fill_random(void *bytes, size_t size) {
  for (size_t done = 0; done < size; done += 8) {
    uint64_t bits = draw(&randomness);
    memcpy((char *)bytes + done, &bits, size - done < 8 ? size - done : 8);
  }
}

static Nanos start_of(clockid_t clock) {
  if (clock < 0 || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID) return 0;
  return clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE || clock == CLOCK_TAI ? EPOCH_NS : UPTIME_NS;
}

// A reading takes 1 µs, because programs use timestamps as unique ids.
Nanos read_clock(clockid_t clock) {
  count_poll(CHEAP_POLL);
  if (clock_ns < (now_ms + 2) * MS) clock_ns += US;
  return start_of(clock) + clock_ns;
}

Nanos after(const struct timespec *duration) {
  if (!duration || duration->tv_sec > SECONDS_MAX) return NEVER;
  Nanos span = duration->tv_sec < 0 ? 0 : duration->tv_sec * SECOND + duration->tv_nsec;
  return clock_ns + (span > 0 && span < SLACK_NS ? SLACK_NS : span);
}

Nanos at(clockid_t clock, const struct timespec *moment) {
  if (!moment || moment->tv_sec > SECONDS_MAX) return NEVER;
  Nanos due = moment->tv_sec < 0 ? 0 : moment->tv_sec * SECOND + moment->tv_nsec - start_of(clock);
  return due > clock_ns && due < clock_ns + SLACK_NS ? clock_ns + SLACK_NS : due;
}

struct timespec timespec_of(Nanos time) { return (struct timespec){time / SECOND, time % SECOND}; }

// The simulator counts whole ms. Within one, the adapter moves the clock by itself.
bool is_in_this_step(Nanos due) { return due / MS <= now_ms; }

// A polling loop pauses for a quarter of the time since the last message.
Nanos end_of_pause(void) {
  int64_t pause_ms = (now_ms - active_ms) / 4;
  return (now_ms + (pause_ms < 1 ? 1 : pause_ms > PAUSE_MS_MAX ? PAUSE_MS_MAX : pause_ms)) * MS;
}

// The simulator sends one line, and then waits. Return false if it has gone.
bool read_line(void) {
  size_t size = 0;
  shared->waits_for_simulator = true;
  while (!size || shared->line[size - 1] != '\n') {
    if (size == LINE_BYTES - 1) fail("a line of the simulator is too long", 0);
    long more = kernel(SYS_read, from_simulator, shared->line + size, LINE_BYTES - 1 - size);
    if (!more) return false;
    if (more != -EINTR) size += must("it cannot read from the simulator", more);
  }
  shared->line[shared->line_size = size] = 0;
  shared->steps++;
  shared->messages = 0;
  shared->waits_for_simulator = false;
  return true;
}

static char *last_field(const char *key) {
  for (char *place = shared->line + shared->line_size; place-- > shared->line;)
    if (!strncmp(place, key, strlen(key))) return place;
  fail("a line of the simulator lacks a field", 0);
}

static void add_input(const char *begin, const char *end) {
  size_t size = end - begin, needed = inbox.end + size;
  if (needed > inbox.capacity) {
    long moved = kernel(SYS_mremap, inbox.bytes, inbox.capacity, 2 * needed, MREMAP_MAYMOVE);
    inbox.bytes = (char *)must("it got no memory for the program's input", moved);
    inbox.capacity = 2 * needed;
  }
  memcpy(inbox.bytes + inbox.end, begin, size);
  inbox.end = needed;
}

void feed_stdin(void) {
  if (inbox.begin == inbox.end) return;
  long written = kernel(SYS_write, to_stdin, inbox.bytes + inbox.begin, inbox.end - inbox.begin);
  if (written > 0 && (inbox.begin += written) == inbox.end) inbox.begin = inbox.end = 0;
}

// Move the clock to the line's `now`, and pass on what lies between `rest` and that field.
static void take_line(const char *rest) {
  static const char line_end[] = "}\n";
  const char *now = last_field(",\"now\":");
  now_ms = strtoll(now + 7, nullptr, 10);
  if (clock_ns < now_ms * MS + phase_ns) clock_ns = now_ms * MS + phase_ns;
  if (!rest) return;
  active_ms = now_ms;
  add_input(rest, is_probe ? shared->line + shared->line_size - 2 : now);
  add_input(line_end, line_end + 2);
}

static int own_copy(int fd) {
  return must("it got no descriptor", kernel(SYS_fcntl, fd, F_DUPFD_CLOEXEC, FIRST_OWN_FD));
}

static void take_streams(void) {
  int ends[2];
  from_simulator = own_copy(0);
  to_simulator = own_copy(1);
  must("it got no pipe", kernel(SYS_pipe2, ends, 0));
  kernel(SYS_dup2, ends[0], 0);
  own_copy(ends[0]);  // no SIGPIPE if the program closes its stdin
  to_stdin = own_copy(ends[1]);
  kernel(SYS_fcntl, to_stdin, F_SETFL, O_NONBLOCK);
  kernel(SYS_close, ends[0]);
  kernel(SYS_close, ends[1]);
  inbox.capacity = CHUNK_BYTES;
  inbox.bytes = (char *)must("it got no memory", kernel(SYS_mmap, 0, inbox.capacity, PROT_READ | PROT_WRITE,
                                                       MAP_PRIVATE | MAP_ANONYMOUS, -1));
}

// Return whether the line is an `init`, and if so, take the node's name from it. It can differ from life to life.
static bool takes_name(void) {
  static const char head[] = "{\"src\":\"c0\",\"dest\":\"", body[] = "\",\"body\":{\"type\":\"init\",";
  if (strncmp(shared->line, head, sizeof head - 1)) return false;
  const char *dest = shared->line + sizeof head - 1, *end = dest + strcspn(dest, "\"");
  if (strncmp(end, body, sizeof body - 1) || !strstr(end, ",\"seed\":")) return false;
  snprintf(name, sizeof name, "%.*s", (int)(end - dest), dest);
  return true;
}

void begin_life(void) {
  if (!takes_name()) fail("the first line of the simulator is no init", 0);
  char *line = shared->line, *seed = last_field(",\"seed\":"), *rest;
  is_probe = getenv("RAFTDECK_PROBE");
  is_polling = getenv("RAFTDECK_POLLS");
  take_streams();
  uint64_t state = strtoull(seed + 8, &rest, 10);
  turns = draw(&state);
  randomness = draw(&state);
  phase_ns = draw(&state) % (MS / 2);
  real_pid = kernel(SYS_getpid);
  virtual_pid = (1 << 23) + draw(&state) % (1 << 29);  // above every real one
  add_input(line, is_probe ? rest : seed);
  take_line(rest);
}

static void write_output(size_t size) {
  shared->waits_for_simulator = true;
  write_all(to_simulator, shared->output, size);
  shared->waits_for_simulator = false;
  memmove(shared->output, shared->output + size, shared->output_size -= size);
}

static size_t size_of_whole_lines(void) {
  char *last = memrchr(shared->output, '\n', shared->output_size);
  return last ? last + 1 - shared->output : 0;
}

// A power cut can come before a sync. The messages that the program has sent until then must have left.
void flush_output(void) {
  if (shared->output[0] == '{') write_output(size_of_whole_lines());
}

// Collect output, so that the simulator wakes only once in a step.
void send_output(const char *bytes, size_t size) {
  active_ms = now_ms;
  forget_polls();
  while (size) {
    size_t part = size < CHUNK_BYTES ? size : CHUNK_BYTES;
    bool ends_line = memchr(bytes, '\n', part);
    memcpy(shared->output + shared->output_size, bytes, part);
    shared->output_size += part, bytes += part, size -= part;
    shared->messages += ends_line;
    if (ends_line && shared->output_size > CHUNK_BYTES) write_output(size_of_whole_lines());
    if (shared->output_size > LINE_BYTES / 2) write_output(shared->output_size);  // the simulator rejects this line
  }
}

// An unfinished line stays behind `done`, for the next step.
void send_done(Nanos wake) {
  char wake_ms[24] = "null", done[192];
  if (wake != NEVER) snprintf(wake_ms, sizeof wake_ms, "%lld", (long long)(wake / MS));
  size_t size = snprintf(done, sizeof done,
                         "{\"src\":\"%s\",\"dest\":\"raftdeck\",\"body\":{\"type\":\"done\",\"wake\":%s,\"reset\":true%s}}\n",
                         name, wake_ms, !is_probe ? "" : is_polling ? ",\"msg_id\":-2" : ",\"msg_id\":-1");
  size_t lines = size_of_whole_lines();
  memmove(shared->output + lines + size, shared->output + lines, shared->output_size - lines);
  memcpy(shared->output + lines, done, size);
  shared->output_size += size;
  write_output(lines + size);
}

// End this step, and wait for the next. Return whether it brings a message. A new `init` ends the process.
bool next_step(Nanos wake) {
  static const char tick[] = "{\"src\":\"raftdeck\"";
  send_done(wake);
  if (!read_line()) kernel(SYS_exit_group, 0);
  shared->has_next_init = takes_name();
  if (shared->has_next_init) kernel(SYS_exit_group, 0);
  bool is_message = strncmp(shared->line, tick, sizeof tick - 1);
  take_line(is_message ? shared->line : nullptr);
  return is_message;
}
