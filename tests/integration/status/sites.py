"""The pools that the scripted operator looks after. All have the interface of LoopbackMachines."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from contextlib import ExitStack, contextmanager

from hsm_pool.node.etcd.etcd_binary import find_etcd
from hsm_pool.node.process_control.process_facts import supervisor_process_id
from hsm_pool.tools.chaos.on_hosts import PoolOnHosts
from tests.support.loopback_machines import ALL, LoopbackMachines, copy
from tests.support.reserved_ports import reserved_ports
from tests.support.running_pool import ROOT, until
from tests.upgrade.stored_pool import share

EXTERNAL_QUOTA_BYTES = 32 * 1024 * 1024


class ThreeMachines(LoopbackMachines):
    has_machines = True

    def __init__(self, home, *, attended):
        super().__init__(home)
        self.attended = attended
        self.keys = {"first"}
        """The names of the acknowledged keys."""
        self.gone = False
        """Whether the machines that are off will not return."""
        self.cleanup = ExitStack()

    def __exit__(self, *_):
        with self.cleanup:
            super().__exit__()

    def prepare(self):
        """Create an active pool with one key, and switch it off."""
        self.create("--attended" if self.attended else "")
        for index in ALL:
            copy(self.directory(index), self.home / f"original-{index}")
        self.up(*ALL)
        self.activate()
        self.use("mhsm key create first --type EC --curve P-256")

    def start(self):
        self.up(*ALL)
        if self.attended:
            self.await_states("LOCKED")
            self.unlock("mhsm security-domain init-recovery --output attempt.json")
        self.await_states("SERVING")

    def unlock(self, command):
        attempt = re.search(r"output (\S+)", command)[1]
        (self.home / attempt).unlink(missing_ok=True)
        self.use(command)
        self.submit_shares(attempt, 2)

    def recover(self, command):
        """Run the status's command with real values. The new pool takes the old one's path."""
        self.power_off(*[index for index in ALL if supervisor_process_id(self.directory(index))])
        shutil.rmtree(self.home / "lost", ignore_errors=True)
        (self.home / "hsm").rename(self.home / "lost")
        line = re.sub(r"HOST_(\d)", r"127.0.0.1\1", " ".join(command))
        line = line.replace("DIRECTORY_OF_MACHINE_", "lost/machine-").replace("DATA_DIRECTORY", "lost/pool")
        new = f"hsm --first-port {reserved_ports(12)[0]}" if self.has_machines else "hsm/pool"
        self.run(line.replace("NEW_DIRECTORY", new))
        self.up(*ALL)
        self.await_states("PROVISIONED")
        self.unlock(
            "mhsm security-domain upload --security-domain security-domain.json --attempt-output attempt.json"
        )
        self.await_states("SERVING")

    def submit_shares(self, attempt, count, domain="security-domain.json"):
        for officer in range(1, count + 1):
            self.use(share(attempt, officer, domain))

    def create_key(self, name):
        with self.client() as client:
            client.create_key(name, key_type="EC", curve="P-256")
        self.keys.add(name)

    def node_directory(self, index):
        return self.directory(index) / f"nodes/{index}"

    def for_chaos(self):
        pool = PoolOnHosts(self)
        pool.faults_overlap = True
        return pool


class OneMachine(ThreeMachines):
    has_machines = False
    options = ""

    def __init__(self, home, *, attended):
        super().__init__(home, attended=attended)
        self.operator = home / "hsm/pool"

    def directory(self, _index):
        return self.operator

    def create(self, *_):
        self.run("mhsm officers create --output-dir officers")

    def prepare(self):
        self.create()
        self.up(options=f"--testing {self.healing} {self.options} {'--attended' if self.attended else ''}")
        self.activate()
        self.use("mhsm key create first --type EC --curve P-256")

    def up(self, *_, options=""):
        started = super().up(0, options=options)
        self.running.update(ALL)
        return started

    def power_off(self, *indexes):
        if indexes:
            super().power_off(0)
            self.running.clear()


class ExternalStore(OneMachine):
    """Its store is one etcd process with a small quota."""

    def prepare(self):
        self.run(
            "mhsm machines create --address 127.0.0.1 --address 127.0.0.2 --address 127.0.0.3 --output-dir ca"
        )
        pki = self.home / "ca/machine-0/nodes/0/pki"
        store = {
            "endpoints": [f"https://127.0.0.1:{reserved_ports(2)[0]}"],
            "ca_file": f"{pki}/store-client-trusted.crt",
            "certificate_file": f"{pki}/store-client.crt",
            "key_file": f"{pki}/store-client.key",
        }
        (self.home / "store.json").write_text(json.dumps(store))
        self.options = "--external-store store.json"
        self.start_etcd()
        super().prepare()

    def start(self):
        self.start_etcd()
        super().start()

    def start_etcd(self):
        self.cleanup.enter_context(self._running_etcd())

    def etcdctl(self, *words, given=None):
        store = json.loads((self.home / "store.json").read_text())
        options = {"endpoints": store["endpoints"][0], "cacert": store["ca_file"]}
        options |= {"cert": store["certificate_file"], "key": store["key_file"]}
        command = [
            ROOT / ".programs/etcdctl/usr/bin/etcdctl",
            *(f"--{name}={options[name]}" for name in options),
        ]
        return subprocess.run([*command, *words], input=given, capture_output=True, text=True, check=False)

    @contextmanager
    def _running_etcd(self):
        (url,) = json.loads((self.home / "store.json").read_text())["endpoints"]
        server = self.home / "ca/machine-0/nodes/0/pki/store-server"
        command = [
            find_etcd(None),
            f"--data-dir={self.home}/hsm/etcd",
            f"--quota-backend-bytes={EXTERNAL_QUOTA_BYTES}",
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls=http://127.0.0.1:{int(url.rpartition(':')[2]) + 1}",
            f"--cert-file={server}.crt",
            f"--key-file={server}.key",
            f"--trusted-ca-file={server}-trusted.crt",
        ]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as etcd:
            try:
                until(lambda: self.etcdctl("member", "list").returncode == 0, 30, "etcd")
                yield
            finally:
                etcd.kill()


class InProcess(OneMachine):
    """Its partitions run in the test's process, where a state can plant a bug in their code."""

    def __init__(self, home, pool):
        super().__init__(home, attended=True)
        self.pool = pool
        self.operator = pool.directory
        self.running.update(ALL)
        self.create()

    def __exit__(self, *_):
        with self.cleanup:
            self.pool.down()

    def start(self):
        self.activate()
        self.create_key("first")


def prepared(parent, kind, *, attended):
    """Return a pool that is switched off. Callers with the same ``parent`` share its preparation."""
    home = parent / f"{kind.__name__}-{'attended' if attended else 'unattended'}"
    if not (home / "saved").exists():
        subprocess.run(["rm", "-rf", home], check=True)
        home.mkdir()
        with kind(home, attended=attended) as site:
            site.prepare()
        copy(home / "hsm", home / "saved")
    copy(home / "saved", home / "hsm")
    return kind(home, attended=attended)
