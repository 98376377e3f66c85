"""Imports the partition's own code so that the simulation's scheduler runs it.

The code sees the stand-ins for threads and clocks. In the modules of ``PREEMPTED``, a thread may be preempted
between any two statements.
"""

from __future__ import annotations

import ast
import importlib
import sys
from collections.abc import Iterable, Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType

from tests.simulation import stand_ins

_PACKAGE = "hsm_pool.partition."
SLOW_MODULES = tuple(
    _PACKAGE + name
    for name in (
        "ceremony.epochs",
        "runtime.key_search",
        "services.vaults.certificates",
        "store.sealing",
        "store.transactions",
    )
)
"""The vault scenario stalls threads in one of these modules."""
PREEMPTED = frozenset(SLOW_MODULES).union(
    _PACKAGE + name
    for name in (
        "core.state",
        "runtime.jobs.housekeeping",
        "runtime.lifecycle",
        "runtime.platform_seal",
        "runtime.serving",
        "services.keys.crypto",
        "services.keys.key_creation",
        "services.pipeline.mutations",
        "services.vaults.secrets",
        "services.vaults.vaults",
        "store.applied",
        "store.committer",
        "store.confirmations",
        "store.follower",
        "store.clock",
        "store.idleness",
        "store.lease",
        "store.peers",
        "store.receipts",
        "store.renewals",
        "store.turn_taking",
        "store.replica",
        "store.lazy_records",
    )
)
_ONLY_FUNCTIONS = {_PACKAGE + "store.sealing": frozenset({"seal_material", "open_material"})}
"""Modules that are preempted only in some functions. The others are pure, and their results are cached."""
_POINT = "__between_statements__"


class _Preemptible(ast.NodeTransformer):
    """Puts a call of the scheduler before each statement of a function."""

    def __init__(self, only: frozenset[str] | None) -> None:
        self._only = only
        self.visited: set[str] = set()

    def visit_FunctionDef(self, node: ast.FunctionDef) -> ast.FunctionDef:
        self.visited.add(node.name)
        if self._only is not None and node.name not in self._only:
            return node
        for inner in ast.walk(node):
            for block in ("body", "orelse", "finalbody"):
                statements = getattr(inner, block, None)
                if isinstance(statements, list) and not isinstance(inner, ast.ClassDef):
                    setattr(inner, block, [part for each in statements for part in (self._point(each), each)])
        return node

    @staticmethod
    def _point(before: ast.stmt) -> ast.stmt:
        call = ast.Expr(ast.Call(ast.Name(_POINT, ast.Load()), [], []))
        return ast.fix_missing_locations(ast.copy_location(call, before))


class _Loader(SourceFileLoader):
    def get_code(self, fullname: str) -> CodeType:
        path = self.get_filename(fullname)
        only = _ONLY_FUNCTIONS.get(fullname)
        transformer = _Preemptible(only)
        tree = transformer.visit(ast.parse(self.get_data(path)))
        if only and not only <= transformer.visited:
            raise ImportError(f"{fullname} no longer has {', '.join(sorted(only - transformer.visited))}")
        return compile(tree, path, "exec", dont_inherit=True)

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        setattr(module, _POINT, stand_ins.stalling_point(name) if name in SLOW_MODULES else stand_ins.point)
        super().exec_module(module)


class _Finder(MetaPathFinder):
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(fullname, path, target) if fullname in PREEMPTED else None
        if spec and spec.origin:
            spec.loader = _Loader(fullname, spec.origin)
        return spec


def import_product(names: Iterable[str], *, preempt: bool = True) -> None:
    """Import modules of hsm_pool.partition for simulation; this process cannot use them otherwise.

    Without ``preempt``, threads switch only where they wait, which is faster.
    """
    names = tuple(names)
    for name in names:
        importlib.import_module(name)
    # Their dependencies are now loaded with real threads and clocks. Only the partition's own modules are
    # imported again.
    for name in [name for name in sys.modules if name.startswith("hsm_pool.partition")]:
        del sys.modules[name]
    replaced = {module.__name__: sys.modules[module.__name__] for module in stand_ins.MODULES}
    sys.modules.update({module.__name__: module for module in stand_ins.MODULES})
    finders = list(sys.meta_path)
    if preempt:
        sys.meta_path.insert(0, _Finder())
    try:
        for name in names:
            importlib.import_module(name)
    finally:
        sys.meta_path[:] = finders
        sys.modules.update(replaced)
    missing = PREEMPTED.difference(sys.modules)
    if missing:
        raise ImportError(f"moved or gone: {', '.join(sorted(missing))}")
