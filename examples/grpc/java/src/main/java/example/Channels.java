package example;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.gson.Gson;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.google.gson.reflect.TypeToken;
import io.grpc.CallCredentials;
import io.grpc.ChannelCredentials;
import io.grpc.CompositeChannelCredentials;
import io.grpc.Grpc;
import io.grpc.LoadBalancerRegistry;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.NameResolverRegistry;
import io.grpc.TlsChannelCredentials;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.concurrent.Executor;

/** Creates channels with the settings that the pool publishes. */
final class Channels {
    static ManagedChannel connect(Path directory) throws IOException {
        String target = System.getenv().getOrDefault("MHSM_GRPC_TARGET", "");
        return target.isEmpty()
                ? withCertificate(directory)
                : withToken(directory, target, System.getenv().getOrDefault("MHSM_TOKEN", ""));
    }

    /** Returns a channel to the pool's single gRPC port. The directory has the files of --export-ca. */
    static ManagedChannel withToken(Path directory, String target, String token) throws IOException {
        var tls = TlsChannelCredentials.newBuilder().trustManager(directory.resolve("mhsm-ca.crt").toFile()).build();
        var bearer = new CallCredentials() {
            @Override
            public void applyRequestMetadata(RequestInfo request, Executor executor, MetadataApplier applier) {
                var headers = new Metadata();
                headers.put(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER), "Bearer " + token);
                applier.apply(headers);
            }
        };
        var settings = readJson(directory.resolve("mhsm-grpc.json"));
        return build(target, CompositeChannelCredentials.create(tls, bearer), settings);
    }

    /** Returns a channel to all partitions of the pool in a data directory. */
    static ManagedChannel withCertificate(Path directory) throws IOException {
        var settings = readJson(directory.resolve("connection.json")).getAsJsonObject("grpc");
        var tls = TlsChannelCredentials.newBuilder()
                .trustManager(directory.resolve("pki/client-ca.crt").toFile())
                .keyManager(
                        directory.resolve("clients/application.crt").toFile(),
                        directory.resolve("clients/application.key").toFile())
                .build();
        NameResolverRegistry.getDefaultRegistry().register(new Ipv4ResolverProvider());
        LoadBalancerRegistry.getDefaultRegistry().register(new LeastRequestProvider());
        return build(settings.get("target").getAsString(), tls, settings);
    }

    private static ManagedChannel build(String target, ChannelCredentials credentials, JsonObject settings) {
        var keepalive = settings.getAsJsonObject("keepalive");
        var options = settings.getAsJsonObject("channel_options");
        var serviceConfig =
                new Gson().fromJson(settings.get("grpc_java_least_request_config"), new TypeToken<Map<String, ?>>() {});
        return Grpc.newChannelBuilder(target, credentials)
                .overrideAuthority(settings.get("authority").getAsString()) // also the TLS server name
                .proxyDetector(address -> null) // the pool's HTTPS proxy serves only Azure's host names
                .defaultServiceConfig(serviceConfig)
                .perRpcBufferLimit(options.get("grpc.per_rpc_retry_buffer_size").getAsLong())
                .keepAliveTime(keepalive.get("time_ms").getAsLong(), MILLISECONDS)
                .keepAliveTimeout(keepalive.get("timeout_ms").getAsLong(), MILLISECONDS)
                .keepAliveWithoutCalls(keepalive.get("permit_without_calls").getAsBoolean())
                .build();
    }

    private static JsonObject readJson(Path file) throws IOException {
        return JsonParser.parseString(Files.readString(file)).getAsJsonObject();
    }
}
