"""What the regions' controls report and wait for, given the responses of the two pools."""

import json
from dataclasses import asdict

import pytest

from hsm_pool.cli.testing.region_commands import next_steps
from hsm_pool.client import region_files, region_pair
from hsm_pool.client.errors import CallIndefinite, PoolUnreachable
from hsm_pool.client.region_files import ControlFailed, LinkReport, Observation, RegionFiles
from hsm_pool.client.region_pair import RegionPair
from hsm_pool.common.azure.region import Region
from hsm_pool.errors import InvalidField
from hsm_pool.partition.firmware.slots import Slots
from mhsm.region.v1.region_pb2 import REGION_PHASE_FILLING, REGION_PHASE_SERVING, RegionStatus


class Hsm:
    """An additional Managed HSM whose regions agree. A region without a status does not respond."""

    def __init__(self, directory):
        self.files = RegionFiles(directory, "bank")
        for path in (directory / "hsms/bank/policy", directory / "gateway", self.files.link):
            path.mkdir(parents=True)
        (directory / "pool.json").touch()
        region = Region("west", True, "uksouth", "", "")
        (self.files.primary / "policy/region.json").write_bytes(region.encode())
        self.route(accepts_requests=True)
        counters = {"phase": REGION_PHASE_SERVING, "era": 2, "written": 5, "due": 5, "received": 5}
        counters |= {"acknowledged": 5, "security_domain_digest": b"old"}
        self.statuses = {
            self.files.primary: RegionStatus(name="west", is_primary=True, **counters),
            self.files.extension: RegionStatus(name="uksouth", **counters),
        }
        self.primary, self.extension = self.statuses.values()
        self.regions = RegionPair(self.files.extension, timeout_seconds=0)

    def route(self, **fields):
        region = {"name": "uksouth", "provisioning_state": "Succeeded", **fields}
        table = {"hsms": {"bank": {"status": "active", "regions": [region]}}}
        (self.files.first_pool / "gateway/routes.json").write_text(json.dumps(table))

    def send(self, directory, *_):
        if directory not in self.statuses:
            raise PoolUnreachable("no response")
        return self.statuses[directory]


@pytest.fixture
def hsm(tmp_path, monkeypatch):
    created = Hsm(tmp_path)
    monkeypatch.setattr(region_pair, "_send", created.send)
    return created


@pytest.mark.parametrize("side", ["primary", "extension"])
@pytest.mark.parametrize(
    ("field", "value", "obstacle"),
    [
        ("due", 7, "have not arrived in .*: 2"),
        ("acknowledged", 4, "have not arrived in .*: 1"),
        ("received", 6, "have not arrived in .*: 1"),
        ("security_domain_digest", b"new", "security domain has not arrived in uksouth"),
        ("era", 3, "being refilled"),
        ("other_is_filling", True, "being refilled"),
        ("phase", REGION_PHASE_FILLING, "is filling"),
        ("clock_offset_ms", 1, "clocks differ"),
    ],
)
def test_a_wait_names_what_is_missing(hsm, side, field, value, obstacle):
    hsm.regions.wait()
    setattr(getattr(hsm, side), field, value)
    with pytest.raises(CallIndefinite, match=obstacle):
        hsm.regions.wait()


def test_a_wait_includes_the_gateway(hsm):
    hsm.route(accepts_requests=False)
    with pytest.raises(CallIndefinite, match="gateway"):
        hsm.regions.wait()


def test_delayed_changes_are_counted_but_not_awaited(hsm):
    hsm.extension.written = 8
    hsm.regions.wait()
    counts = [(region.name, region.undelivered, region.counted_at) for region in hsm.regions.status().regions]
    assert counts == [("west", 0, None), ("uksouth", 3, None)]


@pytest.mark.parametrize("control", ["link-cut", region_files.STOPPED_FILE])
def test_a_control_ends_only_an_implicit_wait(hsm, control):
    hsm.primary.due = 9
    (hsm.files.extension / control).touch()
    hsm.regions.settle()
    with pytest.raises(ControlFailed, match=r"link is cut|uksouth is stopped"):
        hsm.regions.wait()


def test_a_silent_region_has_its_last_known_count(hsm):
    report = LinkReport(primary=Observation(observed_at=60.0, era=2, written=9))
    (hsm.files.link / "report.json").write_text(json.dumps(asdict(report)))
    del hsm.statuses[hsm.files.primary]
    primary = hsm.regions.status().regions[0]
    assert (primary.state, primary.undelivered) == ("unreachable", 4)
    assert "4 (as of 1970-01-01T00:01:00Z)" in primary.backlog


def test_an_unknown_region_is_rejected(hsm):
    with pytest.raises(InvalidField, match="region must be west or uksouth"):
        hsm.regions.lose("..")


def test_a_wait_includes_what_becomes_due_when_the_extension_gets_the_new_time(hsm, monkeypatch):
    hsm.primary.clock_offset_ms = 1
    hsm.extension.written = 6
    events = [(hsm.extension, {"clock_offset_ms": 1, "due": 6})]
    events += [(hsm.primary, {"received": 6}), (hsm.extension, {"acknowledged": 6})]

    def poll(obstacle):
        for status, fields in events:
            assert obstacle()
            status.MergeFrom(RegionStatus(**fields))
        assert not obstacle()

    monkeypatch.setattr(hsm.regions, "_wait", poll)
    hsm.regions.settle()


def test_a_pending_handover_is_counted_while_the_extension_is_down_and_when_it_is_lost(hsm):
    """Guarantee G4 across regions."""
    hsm.primary.security_domain_digest = b"new"
    report = LinkReport(*(region_pair.observation(status, 60.0) for status in hsm.statuses.values()))
    (hsm.files.link / "report.json").write_text(json.dumps(asdict(report)))
    del hsm.statuses[hsm.files.extension]
    primary, extension = hsm.regions.status().regions
    assert primary.backlog.endswith("1, including the new security domain")
    assert extension.undelivered == 0
    loss = hsm.files.record_loss(hsm.files.primary, "west", "lost")
    assert (loss.changes, loss.pending) == (1, ("security domain",))
    assert hsm.files.last_loss() == loss


@pytest.mark.parametrize("patched", [0, 1])
def test_a_firmware_floor_is_pending_until_both_regions_have_it(hsm, patched):
    def raise_floor(name):
        directory = hsm.regions.directory(name) / "nodes/1/firmware"
        directory.mkdir(parents=True)
        Slots(directory).raise_floor(2)

    other = hsm.regions.names[1 - patched]
    raise_floor(hsm.regions.names[patched])
    status = hsm.regions.status()
    assert (status.regions[patched].undelivered, status.regions[patched].pending) == (1, ("firmware floor",))
    assert next_steps(status) == f"mhsm-fabric patch VERSION --data-dir {hsm.regions.directory(other)}"
    hsm.regions.settle()
    with pytest.raises(CallIndefinite, match=f"{other} has a lower firmware floor"):
        hsm.regions.wait()
    raise_floor(other)
    hsm.regions.wait()
