"""The manual as the package's list of files lays it out. `make packaging` checks the same in a real package."""

import pathlib
import re
import shutil
import subprocess
import tomllib

import pytest

import links

ROOT = pathlib.Path(__file__).parents[2]
MANUAL = "usr/share/doc/plinth"


@pytest.fixture
def installed(tmp_path):
    """A root with the package's files of documentation."""
    subprocess.run([ROOT / "deploy/release/moved-pages", tmp_path / "target/release/moved-pages"], check=True)
    package = tomllib.loads((ROOT / "crates/plinth/Cargo.toml").read_text())["package"]["metadata"]["deb"]
    for pattern, destination, _ in package["assets"]:
        if destination.startswith(MANUAL):
            files = list((tmp_path if pattern.startswith("target/") else ROOT).glob(pattern.removeprefix("../../")))
            assert files, pattern
            (tmp_path / destination.rpartition("/")[0]).mkdir(parents=True, exist_ok=True)
            for file in files:
                shutil.copy(file, tmp_path / destination)
    return tmp_path


def test_the_package_has_every_page_and_no_broken_link(installed):
    assert [page for page in ROOT.glob("docs/**/*.md") if not (installed / MANUAL / page.relative_to(ROOT)).exists()] == []
    assert links.broken(installed / MANUAL) == []


def test_a_missing_page_is_noticed(installed):
    (installed / MANUAL / "docs/glossary.md").unlink()
    assert "docs/SUMMARY.md: glossary.md" in links.broken(installed / MANUAL)


def test_the_paths_of_earlier_packages_lead_to_their_pages(installed):
    for page in ("docs/operations/installing.md", "docs/reference/commands.md", "docs/dependencies.md"):
        assert f"]({page})" in (installed / MANUAL / pathlib.Path(page).name).read_text()


def test_the_units_name_pages_of_the_manual(installed):
    units = "".join(unit.read_text() for unit in ROOT.glob("deploy/linux/plinth*"))
    pages = re.findall(r"Documentation=file:/(\S+)", units)
    assert pages and all((installed / page).read_text().startswith("# ") for page in pages)
