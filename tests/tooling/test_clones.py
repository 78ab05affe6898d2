"""Clones that share a build folder (deploy/build/clones.py), with real cargo and git on a workspace of two small crates."""

import json
import os
import pathlib
import shutil
import subprocess
import sys

import pytest

CLONES = pathlib.Path(__file__).parents[2] / "deploy/build/clones.py"
PACKAGE = '[package]\nname = "{}"\nversion = "0.1.0"\nedition = "2024"\n'
WORD = "word/src/lib.rs"
FILES = {
    "Cargo.toml": '[workspace]\nresolver = "2"\nmembers = ["word", "say"]\n',
    "word/Cargo.toml": PACKAGE.format("plinth-word"),
    WORD: 'pub const WORD: &str = "one";\n',
    "say/Cargo.toml": PACKAGE.format("plinth-say") + '[dependencies]\nplinth-word = { path = "../word" }\n',
    "say/src/main.rs": 'fn main() { print!("{} {}", plinth_word::WORD, include_str!("../../page.md")); }\n',
    "page.md": "page",
    "deploy/build/rustc": "wrapper",
}
BOTH = {"plinth_word", "plinth-say"}


class Clone:
    def __init__(self, folder, **changed):
        self.folder, self.build = folder, folder.parent / "build"
        for name, text in {**FILES, **changed}.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)
        self.run("git", "init", "--quiet")
        self.run("git", "add", ".")

    def run(self, *words):
        env = {**os.environ, "CARGO_TARGET_DIR": str(self.build), "RUSTC_WRAPPER": ""}
        return subprocess.run(words, cwd=self.folder, env=env, check=True, stdout=subprocess.PIPE, text=True, timeout=300).stdout

    def cargo(self):
        """Returns what the program prints, and the crates that were compiled for it."""
        messages = [json.loads(line) for line in self.run("cargo", "build", "-q", "--offline", "--message-format=json").splitlines()]
        return self.run(self.build / "debug/plinth-say"), {it["target"]["name"] for it in messages if it.get("fresh") is False}

    def make(self):
        """As a target of the Makefile, and the one after it."""
        self.run(sys.executable, CLONES, self.build)
        result = self.cargo()
        self.run(sys.executable, CLONES, self.build)
        return result


@pytest.fixture
def first(tmp_path):
    clone = Clone(tmp_path / "first")
    assert clone.make() == ("one page", BOTH)
    return clone


def word(text):
    return FILES[WORD].replace("one", text)


@pytest.mark.parametrize("name", ["first", "another and longer"])
def test_a_fresh_clone_of_the_same_sources_compiles_nothing(first, tmp_path, name):
    shutil.rmtree(first.folder)
    assert Clone(tmp_path / name).make() == ("one page", set())


def test_a_fresh_clone_compiles_what_differs(first, tmp_path):
    assert Clone(tmp_path / "second", **{"page.md": "other"}).make() == ("one other", {"plinth-say"})


def test_a_file_outside_its_crate_is_watched_in_the_new_clone(first, tmp_path):
    second = Clone(tmp_path / "second")
    assert second.make() == ("one page", set())
    (second.folder / "page.md").write_text("edited")
    assert second.make() == ("one edited", {"plinth-say"})


def test_an_older_clone_does_not_take_the_programs_of_a_newer_one(first, tmp_path):
    assert Clone(tmp_path / "second", **{WORD: word("two")}).make()[0] == "two page"
    assert first.make()[0] == "one page"


def test_what_cargo_compiled_by_hand_is_not_taken_for_the_listed_sources(first, tmp_path):
    (first.folder / WORD).write_text(word("two"))
    assert first.cargo()[0] == "two page"
    assert Clone(tmp_path / "second").make()[0] == "one page"


def test_an_edit_that_is_taken_back_is_compiled_again(first):
    (first.folder / WORD).write_text(word("two"))
    assert first.cargo()[0] == "two page"
    (first.folder / WORD).write_text(word("one"))
    assert first.make()[0] == "one page"


def test_another_compiler_wrapper_compiles_everything(first, tmp_path):
    assert Clone(tmp_path / "second", **{"deploy/build/rustc": "another"}).make() == ("one page", BOTH)


def test_plain_cargo_in_the_last_clone_leaves_the_shared_folder(first, tmp_path):
    settings = first.folder / ".cargo/local.toml"
    settings.parent.mkdir()
    for build, stays in ((tmp_path / "its own", True), (first.build, False)):
        settings.write_text(f'[build]\ntarget-dir = "{build}"\n')
        first.make()
        assert settings.exists()
        Clone(tmp_path / "second").make()
        assert settings.exists() == stays
