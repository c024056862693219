// The Java client under the mode `enforce`, with a certificate that may write the prefix "a/".
// Arguments: PD's address, "raw" or "txn", and the files of the CA, the certificate and its key.

import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.common.util.ConcreteBackOffer;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;
import org.tikv.txn.TwoPhaseCommitter;

public final class Roles {
  /** The client's own timeouts are too short for a busy machine. */
  private static final int TIMEOUT_MS = 30_000;

  private static final ByteString GRANTED = ByteString.copyFromUtf8("a/1");
  private static final ByteString FOREIGN = ByteString.copyFromUtf8("b/1");
  private static final ByteString VALUE = ByteString.copyFromUtf8("value");

  private interface Action {
    void run() throws Exception;
  }

  private Roles() {}

  public static void main(String[] arguments) throws Exception {
    String pd = arguments[0];
    boolean isRaw = arguments[1].equals("raw");

    TiConfiguration config =
        isRaw ? TiConfiguration.createRawDefault(pd) : TiConfiguration.createDefault(pd);
    config.setTlsEnable(true);
    config.setTrustCertCollectionFile(arguments[2]);
    config.setKeyCertChainFile(arguments[3]);
    config.setKeyFile(arguments[4]);

    config.setTimeout(TIMEOUT_MS);
    config.setWarmUpTimeout(TIMEOUT_MS);
    config.setRawKVReadTimeoutInMS(TIMEOUT_MS);
    config.setRawKVWriteTimeoutInMS(TIMEOUT_MS);
    config.setRawKVBatchReadTimeoutInMS(TIMEOUT_MS);
    config.setRawKVBatchWriteTimeoutInMS(TIMEOUT_MS);

    TiSession session = TiSession.create(config);
    try {
      if (isRaw) {
        checkRaw(session.createRawClient());
      } else {
        checkTransactions(session);
      }
    } finally {
      session.close();
    }

    // Idle threads of the client would delay the exit by a minute.
    System.exit(0);
  }

  private static void checkRaw(RawKVClient client) {
    client.put(GRANTED, VALUE);
    require(client.get(GRANTED).equals(Optional.of(VALUE)), "the raw value is missing");

    requireRejection("put", () -> client.put(FOREIGN, VALUE));
    requireRejection("get", () -> client.get(FOREIGN));
    requireRejection("delete", () -> client.delete(FOREIGN));
    requireRejection("batchPut", () -> client.batchPut(Map.of(FOREIGN, VALUE)));
    requireRejection("batchGet", () -> client.batchGet(Arrays.asList(FOREIGN)));
  }

  private static void checkTransactions(TiSession session) throws Exception {
    commit(session, GRANTED);
    require(session.createSnapshot().get(GRANTED).equals(VALUE), "the value is missing");

    requireRejection("commit", () -> commit(session, FOREIGN));
    requireRejection("get", () -> session.createSnapshot().get(FOREIGN));
    requireRejection(
        "batchGet",
        () -> session.createSnapshot().batchGet(TIMEOUT_MS, List.of(FOREIGN.toByteArray())));
  }

  private static void commit(TiSession session, ByteString key) throws Exception {
    long startTs = session.getTimestamp().getVersion();
    TwoPhaseCommitter committer = new TwoPhaseCommitter(session, startTs);

    committer.prewritePrimaryKey(
        ConcreteBackOffer.newCustomBackOff(TIMEOUT_MS), key.toByteArray(), VALUE.toByteArray());

    long commitTs = session.getTimestamp().getVersion();
    committer.commitPrimaryKey(
        ConcreteBackOffer.newCustomBackOff(TIMEOUT_MS), key.toByteArray(), commitTs);
    committer.close();
  }

  /** Requires a rejection that the client has not retried, and prints how long it took. */
  private static void requireRejection(String name, Action action) {
    long began = System.currentTimeMillis();
    StringBuilder causes = new StringBuilder();

    try {
      action.run();
    } catch (Exception error) {
      for (Throwable cause = error; cause != null; cause = cause.getCause()) {
        causes.append(cause).append('\n');
      }
    }

    String text = causes.toString();
    require(text.contains("permission denied"), name + " was not rejected: " + text);
    require(!text.contains("retry is exhausted"), name + " was retried: " + text);

    System.out.println(name + ": rejected after " + (System.currentTimeMillis() - began) + " ms");
  }

  private static void require(boolean condition, String message) {
    if (!condition) {
      throw new AssertionError(message);
    }
  }
}
