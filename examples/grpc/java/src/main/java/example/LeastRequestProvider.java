package example;

import io.grpc.LoadBalancer;
import io.grpc.LoadBalancerProvider;
import io.grpc.LoadBalancerRegistry;
import io.grpc.NameResolver.ConfigOrError;
import io.grpc.protobuf.services.HealthCheckingLoadBalancerUtil;
import java.util.Map;

/**
 * Adds health checks to grpc-java's least-request policy. That policy avoids a paused partition, and the health
 * checks avoid a drained one. The single gRPC port does not need it.
 */
final class LeastRequestProvider extends LoadBalancerProvider {
    private final LoadBalancerProvider leastRequest =
            LoadBalancerRegistry.getDefaultRegistry().getProvider("least_request_experimental");

    @Override
    public LoadBalancer newLoadBalancer(LoadBalancer.Helper helper) {
        return HealthCheckingLoadBalancerUtil.newHealthCheckingLoadBalancer(leastRequest, helper);
    }

    @Override
    public ConfigOrError parseLoadBalancingPolicyConfig(Map<String, ?> config) {
        return leastRequest.parseLoadBalancingPolicyConfig(config);
    }

    @Override
    public String getPolicyName() {
        return "health_checked_least_request";
    }

    @Override
    public boolean isAvailable() {
        return leastRequest != null;
    }

    @Override
    public int getPriority() {
        return 5; // gRPC's default
    }
}
