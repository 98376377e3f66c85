package example;

import com.google.gson.Gson;
import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.ErrorInfo;
import io.grpc.Channel;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.StatusProto;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.math.BigInteger;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.time.Duration;
import java.util.Map;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import mhsm.crypto.v1.CryptoServiceGrpc;
import mhsm.crypto.v1.SignRequest;
import mhsm.keys.v1.CreateKeyRequest;
import mhsm.keys.v1.Curve;
import mhsm.keys.v1.Key;
import mhsm.keys.v1.KeyServiceGrpc;
import mhsm.keys.v1.KeyType;

/**
 * Uses a pool with grpc-java; see docs/guides/protocols/grpc.md. There is no retry code: the channel retries.
 *
 * <pre>
 * client.jar DATA_DIR sign KEY FILE   create KEY, sign FILE, write KEY.der and KEY.sig
 * client.jar DATA_DIR load [KEY]      create keys and sign, or only sign with KEY, until standard input closes
 * </pre>
 */
public final class Client {
    private static final Duration TIMEOUT = Duration.ofSeconds(60);
    private static final int WORKERS = 8;
    private static final int SIGNATURES_PER_KEY = 20;

    /** Creates a P-256 key; fails if it exists. The request ID makes a retry safe. */
    static Key createKey(Channel channel, String keyId) {
        var request = CreateKeyRequest.newBuilder()
                .setKeyId(keyId)
                .setKeyType(KeyType.KEY_TYPE_EC)
                .setCurve(Curve.CURVE_P256)
                .setMustNotExist(true)
                .setRequestId(UUID.randomUUID().toString())
                .build();
        return KeyServiceGrpc.newBlockingStub(channel).withDeadlineAfter(TIMEOUT).createKey(request).getKey();
    }

    /** Returns an ES256 signature as r || s. */
    static byte[] sign(Channel channel, String name, byte[] digest) {
        var request = SignRequest.newBuilder()
                .setName(name)
                .setAlgorithm("ES256")
                .addDigests(ByteString.copyFrom(digest))
                .build();
        var response = CryptoServiceGrpc.newBlockingStub(channel).withDeadlineAfter(TIMEOUT).sign(request);
        return response.getSignatures(0).toByteArray();
    }

    /** Converts a P-256 signature from r || s to the DER that OpenSSL expects. */
    static byte[] toDer(byte[] signature) {
        byte[] r = new BigInteger(1, signature, 0, 32).toByteArray();
        byte[] s = new BigInteger(1, signature, 32, 32).toByteArray();
        var der = new ByteArrayOutputStream();
        der.writeBytes(new byte[] {0x30, (byte) (4 + r.length + s.length)});
        for (byte[] number : new byte[][] {r, s}) {
            der.writeBytes(new byte[] {0x02, (byte) number.length});
            der.writeBytes(number);
        }
        return der.toByteArray();
    }

    /** Returns the status code and the pool's reason; errors of gRPC itself have only a message. */
    static String describe(StatusRuntimeException error) {
        String reason = error.getStatus().getDescription();
        for (var detail : StatusProto.fromThrowable(error).getDetailsList()) {
            try {
                reason = detail.unpack(ErrorInfo.class).getReason();
            } catch (InvalidProtocolBufferException ignored) {
                // The detail has another type, such as RetryInfo.
            }
        }
        return error.getStatus().getCode() + ": " + reason;
    }

    /** Signs a file with a new key, then shows a typed error. */
    static void signFile(Channel channel, String keyId, Path file) throws IOException, NoSuchAlgorithmException {
        byte[] digest = MessageDigest.getInstance("SHA-256").digest(Files.readAllBytes(file));
        Key key = createKey(channel, keyId);
        byte[] signature = toDer(sign(channel, key.getName(), digest));
        Files.write(Path.of(keyId + ".der"), key.getPublicKeyDer().toByteArray(), StandardOpenOption.CREATE_NEW);
        Files.write(Path.of(keyId + ".sig"), signature, StandardOpenOption.CREATE_NEW);
        System.out.println("signed with " + key.getName());
        try {
            sign(channel, "keys/no-such-key", digest);
        } catch (StatusRuntimeException error) {
            System.out.println("expected error: " + describe(error));
        }
    }

    /** Prints the counts for each line of standard input, and once more when it closes. */
    static void load(Channel channel, String keyId) throws InterruptedException {
        var counts = new ConcurrentHashMap<>(Map.of("keys", 0, "signatures", 0));
        var stop = new AtomicBoolean();
        Runnable work = () -> {
            while (!stop.get()) {
                try {
                    if (!keyId.isEmpty()) {
                        sign(channel, "keys/" + keyId, new byte[32]);
                        counts.merge("signatures", 1, Integer::sum);
                        continue;
                    }
                    Key key = createKey(channel, "load-java-" + UUID.randomUUID());
                    counts.merge("keys", 1, Integer::sum);
                    for (int i = 0; i < SIGNATURES_PER_KEY; i++) {
                        sign(channel, key.getName(), new byte[32]);
                        counts.merge("signatures", 1, Integer::sum);
                    }
                } catch (StatusRuntimeException error) {
                    counts.merge(describe(error), 1, Integer::sum);
                }
            }
        };
        var workers = Stream.generate(() -> new Thread(work)).limit(WORKERS).toList();
        workers.forEach(Thread::start);
        var gson = new Gson();
        for (var input = new Scanner(System.in); input.hasNextLine(); input.nextLine()) {
            System.out.println(gson.toJson(counts));
        }
        stop.set(true);
        for (Thread worker : workers) {
            worker.join();
        }
        System.out.println(gson.toJson(counts));
    }

    public static void main(String[] args) throws InterruptedException, NoSuchAlgorithmException {
        try {
            if (args.length == 4 && args[1].equals("sign")) {
                signFile(Channels.connect(Path.of(args[0])), args[2], Path.of(args[3]));
            } else if ((args.length == 2 || args.length == 3) && args[1].equals("load")) {
                load(Channels.connect(Path.of(args[0])), args.length == 3 ? args[2] : "");
            } else {
                fail("usage: client.jar DATA_DIR (sign KEY FILE | load [KEY])");
            }
        } catch (StatusRuntimeException error) {
            fail(describe(error));
        } catch (IOException error) {
            fail(error.toString());
        }
    }

    private static void fail(String message) {
        System.err.println(message);
        System.exit(1);
    }
}
