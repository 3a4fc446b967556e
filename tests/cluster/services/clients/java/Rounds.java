import java.io.OutputStream;
import java.util.concurrent.FutureTask;

/** Lets kill_leaders.py decide how long a program works. */
final class Rounds {
  interface Work {
    void run(long round) throws Exception;
  }

  /** Repeats the work until standard input ends, and returns the number of rounds. */
  static long repeat(Work work) throws Exception {
    var input = new FutureTask<>(() -> System.in.transferTo(OutputStream.nullOutputStream()));
    var reader = new Thread(input);
    reader.setDaemon(true);
    reader.start();
    long round = 0;
    for (; !input.isDone(); round++) {
      work.run(round);
      System.out.println("round " + round);
      Thread.sleep(50);
    }
    return round;
  }

  static void check(boolean condition, String violation) {
    if (!condition) {
      throw new AssertionError("violation: " + violation);
    }
  }
}
