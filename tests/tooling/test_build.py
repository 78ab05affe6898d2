"""One build for make, plain cargo and editors, whose shortcuts don't reach what ships."""

import json
import os
import pathlib
import shutil
import subprocess

import pytest

ROOT = pathlib.Path(__file__).parents[2]
NO_JITTER = "AWS_LC_SYS_NO_JITTER_ENTROPY"
OF_MAKE = ("CARGO_TARGET_DIR", "ROCKSDB_", "RUSTC_WRAPPER", "MAKE", "MFLAGS", NO_JITTER)
PLAIN = {name: value for name, value in os.environ.items() if not name.startswith(OF_MAKE)}


def run(*words, cwd=ROOT, **more):
    return subprocess.run(words, cwd=cwd, env=PLAIN | more, check=True, stdout=subprocess.PIPE, text=True, timeout=600).stdout


@pytest.mark.parametrize("command", ["test --workspace --tests --no-run", "build"])
def test_plain_cargo_compiles_nothing_after_make(command):
    assert json.loads(run("cargo", "metadata", "--no-deps", "--format-version=1"))["target_directory"] == os.environ["CARGO_TARGET_DIR"]
    words = ["cargo", *command.split(), "--verbose", "--message-format=json"]
    done = subprocess.run(words, cwd=ROOT, env=PLAIN, check=True, capture_output=True, text=True, timeout=600)
    built = [it for it in map(json.loads, done.stdout.splitlines()) if it["reason"] == "compiler-artifact"]
    reasons = [line.strip() for line in done.stderr.splitlines() if "Dirty" in line]
    assert built and [it["target"]["name"] for it in built if not it["fresh"]] == [], "\n".join(reasons[:5])


def test_cargo_run_starts_the_program_that_make_has_built():
    *messages, version = run("cargo", "run", "-q", "--message-format=json", "--", "--version").splitlines()
    built = [it for it in map(json.loads, messages) if it["reason"] == "compiler-artifact"]
    assert version.startswith("plinth ") and built and [it["target"]["name"] for it in built if not it["fresh"]] == []


def test_only_the_test_build_lacks_jitter_entropy(tmp_path):
    """With the project's settings for cargo, on a stand-in for AWS-LC that prints what its build script was told."""
    shutil.copytree(ROOT / ".cargo", tmp_path / ".cargo")
    (tmp_path / "src").mkdir()
    (tmp_path / "Cargo.toml").write_text('[package]\nname = "aws-lc-sys"\nversion = "0.1.0"\nedition = "2024"\n')
    (tmp_path / "build.rs").write_text(f'fn main() {{ println!("cargo:rustc-env=TOLD={{:?}}", std::env::var("{NO_JITTER}").ok()); }}')
    (tmp_path / "src/main.rs").write_text('fn main() { print!("{}", env!("TOLD")); }')
    told = [run("cargo", "run", "-q", "--offline", "--target-dir=target", f"--profile={name}", cwd=tmp_path) for name in ("dev", "release")]
    assert told == ['Some("1")', "None"]


def test_make_keeps_the_jitter_entropy_whatever_the_shell_says():
    environment = run("make", "-s", "--assume-old=build-packages", "plinth", "CARGO=env; true", **{NO_JITTER: "1"})
    assert "PLINTH_COMMIT=" in environment and NO_JITTER not in environment


def test_the_real_library_takes_the_setting():
    program = (pathlib.Path(os.environ["CARGO_TARGET_DIR"]) / "debug/plinth").read_bytes()
    assert (b"RAND_bytes" in program, b"jent_read_entropy" in program) == (True, False)
