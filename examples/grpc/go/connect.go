package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	_ "google.golang.org/grpc/balancer/leastrequest" // avoids a paused partition
	"google.golang.org/grpc/credentials"
	_ "google.golang.org/grpc/health" // enables the health checks of the service config
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

// channelSettings holds the published settings that a Go client needs.
type channelSettings struct {
	Authority string
	Keepalive struct {
		TimeMs             time.Duration `json:"time_ms"`
		TimeoutMs          time.Duration `json:"timeout_ms"`
		PermitWithoutCalls bool          `json:"permit_without_calls"`
	}
	ReconnectBackoffMaxMs time.Duration   `json:"reconnect_backoff_max_ms"`
	ServiceConfig         json.RawMessage `json:"grpc_go_service_config"`
	ChannelOptions        struct {
		RetryBufferBytes int `json:"grpc.per_rpc_retry_buffer_size"`
	} `json:"channel_options"`
}

func (s channelSettings) dialOptions(config *tls.Config) []grpc.DialOption {
	reconnect := backoff.DefaultConfig
	reconnect.MaxDelay = s.ReconnectBackoffMaxMs * time.Millisecond
	return []grpc.DialOption{
		grpc.WithTransportCredentials(credentials.NewTLS(config)),
		grpc.WithAuthority(s.Authority), // also the TLS server name
		grpc.WithNoProxy(),              // the pool's HTTPS proxy serves only Azure's host names
		grpc.WithDisableServiceConfig(), // do not look for one in DNS
		grpc.WithDefaultServiceConfig(string(s.ServiceConfig)),
		// By default, requests above 256 KiB are not retried.
		grpc.WithDefaultCallOptions(grpc.MaxRetryRPCBufferSize(s.ChannelOptions.RetryBufferBytes)),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 20 * time.Second}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time:                s.Keepalive.TimeMs * time.Millisecond,
			Timeout:             s.Keepalive.TimeoutMs * time.Millisecond,
			PermitWithoutStream: s.Keepalive.PermitWithoutCalls,
		}),
	}
}

type bearerToken string

func (t bearerToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(t)}, nil
}

func (bearerToken) RequireTransportSecurity() bool { return true }

func connect(directory string) (*grpc.ClientConn, error) {
	if target := os.Getenv("MHSM_GRPC_TARGET"); target != "" {
		return connectWithToken(directory, target, bearerToken(os.Getenv("MHSM_TOKEN")))
	}
	return connectWithCertificate(directory)
}

// connectWithToken returns a channel to the pool's single gRPC port. The directory has the files of --export-ca.
func connectWithToken(directory, target string, token bearerToken) (*grpc.ClientConn, error) {
	var settings channelSettings
	if err := readJSON(filepath.Join(directory, "mhsm-grpc.json"), &settings); err != nil {
		return nil, err
	}
	roots, err := readRoots(filepath.Join(directory, "mhsm-ca.crt"))
	if err != nil {
		return nil, err
	}
	options := settings.dialOptions(&tls.Config{RootCAs: roots})
	return grpc.NewClient(target, append(options, grpc.WithPerRPCCredentials(token))...)
}

// connectWithCertificate returns a channel to all partitions of the pool in a data directory.
func connectWithCertificate(directory string) (*grpc.ClientConn, error) {
	var file struct {
		Partitions []struct{ Endpoint string }
		GRPC       channelSettings
	}
	if err := readJSON(filepath.Join(directory, "connection.json"), &file); err != nil {
		return nil, err
	}
	roots, err := readRoots(filepath.Join(directory, "pki/client-ca.crt"))
	if err != nil {
		return nil, err
	}
	client := filepath.Join(directory, "clients/application")
	certificate, err := tls.LoadX509KeyPair(client+".crt", client+".key")
	if err != nil {
		return nil, err
	}

	// grpc-go has no resolver for the "ipv4:" target, so it gets the endpoints directly.
	var state resolver.State
	for _, partition := range file.Partitions {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: partition.Endpoint})
	}
	partitions := manual.NewBuilderWithScheme("mhsm")
	partitions.InitialState(state)

	options := file.GRPC.dialOptions(&tls.Config{RootCAs: roots, Certificates: []tls.Certificate{certificate}})
	return grpc.NewClient("mhsm:///pool", append(options, grpc.WithResolvers(partitions))...)
}

func readJSON(path string, value any) error {
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(content, value)
}

func readRoots(path string) (*x509.CertPool, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(content) {
		return nil, fmt.Errorf("%s contains no certificate", path)
	}
	return roots, nil
}
