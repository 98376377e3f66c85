"""The client workloads that run during faults. Each one checks the pool's responses."""

from __future__ import annotations

from typing import Final

from hsm_pool.tools.chaos.workloads.backups import Backups
from hsm_pool.tools.chaos.workloads.ceremonies import Ceremonies
from hsm_pool.tools.chaos.workloads.certificates import Certificates
from hsm_pool.tools.chaos.workloads.changes import Changes
from hsm_pool.tools.chaos.workloads.cryptography import Cryptography
from hsm_pool.tools.chaos.workloads.dates import Dates
from hsm_pool.tools.chaos.workloads.events import Events
from hsm_pool.tools.chaos.workloads.keys import Keys
from hsm_pool.tools.chaos.workloads.program import Program
from hsm_pool.tools.chaos.workloads.regions import Regions
from hsm_pool.tools.chaos.workloads.rest import Rest
from hsm_pool.tools.chaos.workloads.roles import Roles
from hsm_pool.tools.chaos.workloads.roll_outs import RollOuts
from hsm_pool.tools.chaos.workloads.secrets import Secrets
from hsm_pool.tools.chaos.workloads.workload import Workload
from hsm_pool.tools.chaos.workloads.writes import Writes

WORKLOADS: Final[dict[str, type[Workload]]] = {
    kind.name: kind
    for kind in (
        Keys,
        Writes,
        Changes,
        Roles,
        Cryptography,
        Dates,
        Secrets,
        Certificates,
        Events,
        Rest,
        Backups,
        Ceremonies,
        RollOuts,
        Regions,
        Program,
    )
}
