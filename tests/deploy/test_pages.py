"""Pages of docs/operations whose figures and commands the program can confirm without a cluster."""

import os
import pathlib
import re
import shlex
import subprocess

from manual import topic

PAGES = pathlib.Path(__file__).parents[2] / "docs/operations"
# Where the text of `plinth size` has each column.
COLUMNS = {
    "code": r"code (\S+),", "usable": r"usable (.+?) of", "nines": r"(\S+) nines", "objects": r"OBJECTS +(\d+)",
    "a full disk is rebuilt": r"a full disk, .+?, (in .+?) at", "a full node is rebuilt": r"a full node (.+)",
    "rows on each metadata node": r"with (.+?) of rows", "memory of a storage node": r"storage node (.+?),",
    "agents": r"BACKUP +(\d+)", "volumes": r"volumes of (.+?);", "first backup": r"first backup (in .+?),",
    "restore": r"everything (in .+?)\.",
}


def attempt(plinth, line, folder=None):
    environment = {"PATH": os.defpath, "HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)}
    return subprocess.run([plinth, *shlex.split(line)], cwd=folder, env=environment, capture_output=True, text=True, check=False)


def computed_row(plinth, options, head, value):
    varied, *columns = head.strip("| ").split(" | ")
    text = attempt(plinth, f"size {options} {varied.strip('`')} {value}").stdout
    return "| " + " | ".join([value, *(re.search(COLUMNS[column], text)[1] for column in columns)]) + " |"


class TestPages:
    client = "pages"

    def test_sizing_has_the_figures_of_plinth_size(self, plinth):
        page = topic("sizing.md")
        line, printed = re.search(r"(?s)\$ plinth (.*?)\n(.*?)```", page).groups()
        assert attempt(plinth, line).stdout == printed
        tables = re.findall(r"With `(.*)`:\n\n(.*)\n.*\n((?:\|.*\n)+)", page)
        assert len(tables) == page.count("\n| --")
        for options, head, rows in tables:
            assert rows.splitlines() == [computed_row(plinth, options, head, row.split()[1]) for row in rows.splitlines()]

    def test_the_file_of_the_first_cluster_makes_one(self, plinth, tmp_path):
        (tmp_path / "cluster.toml").write_text((PAGES / "first-cluster.md").read_text().split("```toml\n")[1].split("```")[0])
        done = attempt(plinth, "init --file cluster.toml", tmp_path)
        assert "9 nodes" in done.stdout and "https://10.0.0.3:9000" in done.stdout, done
