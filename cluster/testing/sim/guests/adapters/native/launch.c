// `launch LIBRARY PROGRAM ARGUMENTS...` becomes the program, with the adapter in it.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/personality.h>
#include <unistd.h>

int main(int count, char **words) {
  if (count < 3) return 2;
  char *library = words[1], *list;
  const char *others = getenv("LD_PRELOAD");
  // Spaces and colons separate the names in LD_PRELOAD.
  if (strpbrk(library, " :") &&
      asprintf(&library, "/proc/%d/fd/%d", getpid(), dup2(open(library, O_RDONLY | O_CLOEXEC), 200)) < 0)
    return 1;
  if (asprintf(&list, "%s %s", library, others ? others : "") < 0) return 1;
  setenv("LD_PRELOAD", list, 1);
  // Some containers forbid this. The heap and the stacks are then still at fixed addresses, but the code is not.
  personality(ADDR_NO_RANDOMIZE);
  execv(words[2], words + 2);
  perror(words[2]);
  return 127;
}
