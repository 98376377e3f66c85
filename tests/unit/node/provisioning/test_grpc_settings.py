"""The ``grpc`` object of the connection file, for each way in which machines can be named."""

from __future__ import annotations

import json

import pytest
from cryptography import x509

from hsm_pool.client.connection import load_connection
from hsm_pool.common import settings
from hsm_pool.node.provisioning.grpc_settings import grpc_settings, single_port_settings
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.node.provisioning.machines import Machines

ADDRESSES = ("192.0.2.1", "192.0.2.2", "192.0.2.3")
HOSTS = ("a.example", "b.example", "192.0.2.3")
ALL_ADDRESSES = "ipv4:192.0.2.1:7300,192.0.2.2:7300,192.0.2.3:7300"


@pytest.mark.parametrize(
    ("machines", "target"),
    [
        (Machines(ADDRESSES), ALL_ADDRESSES),
        (Machines(ADDRESSES, name="hsm.example"), ALL_ADDRESSES),
        (Machines(HOSTS, name="hsm.example"), "dns:///hsm.example:7300"),
        (Machines(HOSTS), None),
    ],
)
def test_the_target_covers_all_machines_and_their_certificates_have_the_authority(tmp_path, machines, target):
    directory = tmp_path / "pool"
    provision(directory, NewPool(attended=True, recoverable_days=90, etcd_binary="etcd"), machines)
    published = load_connection(directory / "operator").grpc
    assert published["target"] == target
    assert published["token_target"] == (target and target.replace(":7300", ":7306"))
    assert "grpc.enable_http_proxy" not in published["channel_options"]
    files = list(directory.glob("*/nodes/*/partition.json"))
    assert len(files) == 3
    for file in files:
        name = settings.load(settings.PartitionSettings, file).client_plane.certificate_file
        certificate = x509.load_pem_x509_certificate((file.parent / name).read_bytes())
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert published["authority"] in names.get_values_for_type(x509.DNSName)

    # A file of an older version, which lacks the object, is still read.
    file = directory / "operator/connection.json"
    file.write_text(json.dumps({k: v for k, v in json.loads(file.read_text()).items() if k != "grpc"}))
    assert load_connection(file).grpc is None


def test_a_local_pool_without_tokens_has_no_token_target_and_uses_no_proxy():
    published = grpc_settings(
        [{"endpoint": f"127.0.0.1:{port}", "token_endpoint": None} for port in (1, 2, 3)]
    )
    assert published["token_target"] is None
    assert published["channel_options"]["grpc.enable_http_proxy"] == 0


@pytest.mark.parametrize(
    "field",
    [
        "grpcio_short_keepalive_options",
        "grpc_js_short_keepalive_options",
        "grpc_go_service_config",
        "grpc_java_least_request_config",
    ],
)
def test_the_recommended_settings_retry_every_method_and_hedge_none(field):
    value = grpc_settings([{"endpoint": "127.0.0.1:1"}])[field]
    config = json.loads(value["grpc.service_config"]) if field.endswith("options") else value
    (methods,) = config["methodConfig"]
    assert methods.keys() == {"name", "retryPolicy"}
    assert methods["name"] == [{}]


def test_the_single_port_only_retries():
    published = single_port_settings(1)
    assert published["grpc_java_least_request_config"] == published["service_config"]
    assert published["grpc_js_short_keepalive_options"] == published["grpc_js_options"]
    grpcio = published["grpcio_short_keepalive_options"]
    assert published["channel_options"].items() < grpcio.items()
    assert json.loads(grpcio["grpc.service_config"]) == published["service_config"]
    assert published["service_config"].keys() == {"methodConfig"}
    assert published["grpc_go_service_config"] == published["service_config"]


def test_grpc_js_gets_enough_attempts_to_do_without_health_checks():
    published = grpc_settings([{"endpoint": "127.0.0.1:1"}])
    options = published["grpc_js_options"]
    assert published["channel_options"].items() <= options.items()
    attempts = json.loads(options["grpc.service_config"])["methodConfig"][0]["retryPolicy"]["maxAttempts"]
    # Without the limit, grpc-js silently makes 5 attempts. Each one hits a drained partition 1 time in 3.
    assert 3 ** min(attempts, options["grpc-node.retry_max_attempts_limit"]) > 10**9
