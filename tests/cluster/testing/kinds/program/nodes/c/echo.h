// An echo server for the tests of the native adapter. It is C and C++, and knows nothing of the simulator.
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/file.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

static double now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1e3 + now.tv_nsec / 1e6;
}

static void answer(const char *line) {
  char src[16], dest[16], type[16];
  const char *echo = strstr(line, "\"echo\":");
  sscanf(line, "{\"src\":\"%15[^\"]\",\"dest\":\"%15[^\"]", src, dest);
  sscanf(strstr(line, "\"type\":"), "\"type\":\"%15[^\"]", type);
  printf("{\"src\":\"%s\",\"dest\":\"%s\",\"body\":{\"type\":\"%s_ok\",\"in_reply_to\":%d%s%.*s}}\n", dest, src, type,
         atoi(strstr(line, "\"msg_id\":") + 9), echo ? "," : "", echo ? (int)(strchr(echo + 8, '"') + 1 - echo) : 0,
         echo ? echo : "");
  fflush(stdout);
}

static void *serve(void *unused) {
  for (char line[4096]; fgets(line, sizeof line, stdin);) answer(line);
  return unused;
}
