"""The manual as the package's list of files lays it out. `make packaging` checks the same in a real package."""

import os
import pathlib
import re
import shutil
import subprocess
import tomllib

import pytest

import links

ROOT = pathlib.Path(__file__).parents[2]
MANUAL = "usr/share/doc/plinth"
# About two hours of reading.
GUIDE_WORDS_MAX = 27_000
# What joins two lines of a comment in feature.rs.
WRAP = "\n    // "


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


def test_a_missing_section_is_noticed(installed):
    page = installed / MANUAL / "docs/operations/standby.md"
    page.write_text(page.read_text().replace("## Fail over", "## Take over"))
    assert "docs/operations/repair.md: standby.md#fail-over" in links.broken(installed / MANUAL)


def test_every_link_that_the_program_prints_leads_to_its_section():
    files = [ROOT / "crates/admin/src/explain/codes.toml", ROOT / "deploy/monitoring/prometheus-rules.yml"]
    files += ROOT.glob("crates/*/src/**/*.rs")
    printed = {link for file in files for link in re.findall(r"(?<![/\w])docs/[\w/-]+\.md(?:#[\w-]+)?", file.read_text())}
    assert len(printed) > 100
    assert [link for link in sorted(printed) if not links.leads_somewhere(ROOT, ROOT / "README.md", link)] == []


def test_the_summary_lists_every_page_and_the_guide_is_short():
    parts = (ROOT / "docs/SUMMARY.md").read_text().split("\n# ")
    pages = {ROOT / "docs" / link: part.startswith("Guide") for part in parts for link in links.LINK.findall(part)}
    assert {*pages, ROOT / "docs/SUMMARY.md"} == set(ROOT.glob("docs/**/*.md"))
    assert 0 < sum(len(page.read_text().split()) for page, is_guide in pages.items() if is_guide) <= GUIDE_WORDS_MAX


def test_the_table_of_feature_levels_is_that_of_the_source():
    source = (ROOT / "crates/protocol/src/cluster/feature.rs").read_text()
    levels = re.findall(r"(?s)// Brings (.*?)\.\n +(\d+) => ", source)
    assert [int(level) for _, level in levels] == list(range(1, int(re.search(r"FEATURE_LEVEL: u32 = (\d+)", source)[1]) + 1))
    table = "| level | brings |\n| --- | --- |\n" + "".join(f"| {level} | {text.replace(WRAP, ' ')} |\n" for text, level in levels)
    page = ROOT / "docs/reference/upgrades.md"
    wanted = re.sub(r"\| level \| brings \|\n(\|.*\n)+", lambda _: table, page.read_text())
    if "PLINTH_BLESS" in os.environ:
        page.write_text(wanted)
    assert table in page.read_text(), "PLINTH_BLESS=1 make tooling writes the table anew"
