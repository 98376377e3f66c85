package example;

import com.google.protobuf.ByteString;
import java.nio.file.Path;
import java.util.Collections;
import mhsm.crypto.v1.CryptoServiceGrpc;
import mhsm.crypto.v1.EncryptRequest;
import mhsm.crypto.v1.Plaintext;

/** Sends 2 MiB on the example's channel. */
class LargeRequest {
    public static void main(String[] args) throws Exception {
        var item = Plaintext.newBuilder().setPlaintext(ByteString.copyFrom(new byte[32 << 10])).build();
        var request = EncryptRequest.newBuilder().setName("keys/large-java").setAlgorithm("A256GCM");
        CryptoServiceGrpc.newBlockingStub(Channels.connect(Path.of(System.getenv("data"))))
                .encrypt(request.addAllItems(Collections.nCopies(64, item)).build());
    }
}
