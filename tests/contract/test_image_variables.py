"""The variables that ``mhsm up`` documents for pytest also reach a pool in a container."""

from __future__ import annotations

from hsm_pool.cli.pool.up.up_command import up
from hsm_pool.testing.plugin.image import ImageLauncher


def test_the_container_inherits_the_variables_of_temporary_pools(monkeypatch):
    names = [option.envvar for option in up.params if option.envvar and "pytest" in option.help]
    assert "MHSM_DISABLE_HARDENING" in names
    for name in names:
        monkeypatch.setenv(name, "value")
    monkeypatch.setattr(ImageLauncher, "_find", lambda *_: "image-id")
    monkeypatch.setattr(ImageLauncher, "_engine", "podman", raising=False)
    launcher = ImageLauncher("image", {"allowed_hosts": [], "reuse": False})
    launcher._files.cleanup()
    assert {f"--env={name}" for name in names} <= set(launcher.command)
