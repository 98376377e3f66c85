"""The generated tables of the manual are up to date."""

import runpy

import pytest

from tests.support.running_pool import ROOT


@pytest.mark.slow
def test_the_tables_are_up_to_date():
    script = runpy.run_path(str(ROOT / "scripts/generators/generate-tables"))
    for page in script["TABLES"]:
        assert page.read_text() == script["render"](page), "run scripts/generate tables"
