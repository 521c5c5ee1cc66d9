"""Finds the programs that the scripts of this directory run. Each script starts and measures them itself."""

import os
import pathlib
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")


def chinwag():
    """Returns the absolute path of the program that CHINWAG names, or else of a release build."""
    return os.path.abspath(os.environ.get("CHINWAG") or build("chinwag"))


def size_load():
    """Returns the absolute path of the program that SIZE_LOAD names, or else of a release build of src/main.rs."""
    # With fewer packages, Cargo would choose other features and compile the libraries again.
    packages = ["--workspace", "--exclude", "chinwag-simulator"]
    return os.path.abspath(os.environ.get("SIZE_LOAD") or build("size_load", *packages))


def build(name, *options):
    subprocess.run(["cargo", "build", "--quiet", "--release", *options, "--bin", name], cwd=ROOT, check=True)
    return TARGET / "release" / name
