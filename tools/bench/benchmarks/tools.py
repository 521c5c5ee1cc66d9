"""Builds chinwag, and installs its clients and its peers into target/tools. `servers.py` starts them."""

import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
TOOLS = TARGET / "tools"
CLIENTS = pathlib.Path(os.environ.get("CHINWAG_CLIENTS", ROOT / "clients")).resolve()
SCRIPTS = ROOT / "tools/bench/clients"

PYTHON = TOOLS / "python/bin/python"
NODE_PROJECT = TOOLS / "javascript"
PYTHON_CALLS = [PYTHON, SCRIPTS / "calls.py"]
JAVASCRIPT_CALLS = ["node", NODE_PROJECT / "calls.mjs"]

# The packages of the shops, with their release series.
DJANGO_PACKAGES = {"Django": "6.1", "gunicorn": "27", "psycopg": "3", "psycopg-binary": "3"}
EXPRESS_PACKAGES = {"express": "5", "express-session": "1", "connect-redis": "11", "redis": "6"}
# The packages with which asyncio reaches chinwag and etcd.
ASYNC_PACKAGES = {"aiohttp": "3", "grpcio": "1"}

# Older versions read much more slowly while others write, which would flatter chinwag.
ETCD_VERSION_MIN = [3, 5]
DEBIAN_KEYS = "/usr/share/keyrings/debian-archive-keyring.gpg"
DEBIAN_SOURCE = f"deb [signed-by={DEBIAN_KEYS}] http://deb.debian.org/debian trixie main"


def build(is_optimised, needs_load):
    """Sets CHINWAG and CHINWAG_LOAD, and builds these programs unless the user has named the needed ones."""
    if "CHINWAG" not in os.environ or needs_load and "CHINWAG_LOAD" not in os.environ:
        install_from_conda("protoc", "libprotobuf")
        run("cargo", "build", "--quiet", *["--release"] * is_optimised, "--package", "chinwag-cli",
            "--package", "chinwag-bench", "--features", "chinwag-bench/etcd", "--bins", cwd=ROOT)

    programs = TARGET / ("release" if is_optimised else "debug")
    for variable, program in ("CHINWAG", "chinwag"), ("CHINWAG_LOAD", "load"):
        os.environ[variable] = os.path.abspath(os.environ.get(variable, programs / program))


def install_servers():
    """Puts Valkey, etcd and the tools for measuring them on the PATH, and returns the servers' versions."""
    install_from_system("ip=iproute2", "valgrind=valgrind", "openssl=openssl")
    os.environ["PATH"] += ":/usr/sbin"

    # An installation of the servers' Debian packages would start system services.
    install_from_conda("valkey-server", "valkey-server")
    install_etcd()

    remark = "" if has_recent_etcd() else " (**outdated, which flatters chinwag**)"
    return {"Valkey": version_of("valkey-server"), "etcd": version_of("etcd") + remark}


def install_postgres():
    """Puts PostgreSQL on the PATH, and returns its version."""
    install_from_conda("postgres", "postgresql")
    return {"PostgreSQL": re.search(r"\d+\.\d+", run("postgres", "--version"))[0]}


def install_python(more):
    """Installs chinwag's client, redis-py and more into a virtual environment, and returns the versions."""
    find = 'source clients/tools.sh && find_python "$newest_python"'
    newest = run("bash", "-c", find, cwd=ROOT).strip()
    if not (PYTHON.exists() and PYTHON.with_name("pip").exists() and version_of(PYTHON) == version_of(newest)):
        run(newest, "-m", "venv", "--clear", PYTHON.parents[1])

    pip = [PYTHON, "-m", "pip", "--disable-pip-version-check"]
    requirements = [f"{name}=={version}.*" for name, version in more.items()]
    run(*pip, "install", "--quiet", "redis[hiredis]==8.*", *requirements, CLIENTS / "python")

    versions = dict(line.split("==") for line in run(*pip, "list", "--format=freeze").splitlines())
    others = {name: versions[name] for name in ["hiredis", *more]}
    return {"Python": version_of(PYTHON), "redis-py": versions["redis"], **others}


def install_javascript(more):
    """Installs chinwag's client, ioredis and more into a new project, and returns the versions."""
    # npm would keep an installed client that has the same version number.
    shutil.rmtree(NODE_PROJECT, ignore_errors=True)
    NODE_PROJECT.mkdir(parents=True)
    packages = {"ioredis": "6", **more}
    run("npm", "install", "--prefix", NODE_PROJECT, "--install-links", "--no-audit", "--no-fund",
        CLIENTS / "typescript", *(f"{name}@{version}" for name, version in packages.items()))
    # Node.js looks for packages beside the script.
    for script in SCRIPTS.glob("*.mjs"):
        shutil.copy(script, NODE_PROJECT)

    versions = {"Node.js": version_of("node")}
    for name in packages:
        manifest = NODE_PROJECT / "node_modules" / name / "package.json"
        versions[name] = json.loads(manifest.read_text())["version"]
    return versions


def install_etcd():
    """Prefers a recent etcd of the user, then that of Debian 13. conda-forge has only version 3.4."""
    if has_recent_etcd():
        return

    directory = TOOLS / "etcd-debian"
    try:
        if not (directory / "usr/bin/etcd").exists():
            unpack_from_debian(["etcd-client", "etcd-server"], directory)
        # The program does not start if the system's C library is too old.
        version_of(directory / "usr/bin/etcd")
        os.environ["PATH"] = f"{directory}/usr/bin:{os.environ['PATH']}"
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"cannot install Debian's etcd: {error}; put etcd 3.5 or later on the PATH", file=sys.stderr)
        install_from_conda("etcd", "etcd")


def has_recent_etcd():
    return shutil.which("etcd") and list(map(int, version_of("etcd").split("."))) >= ETCD_VERSION_MIN


def unpack_from_debian(packages, directory):
    """Downloads packages with a separate configuration of apt, so that the system stays as it is."""
    with tempfile.TemporaryDirectory() as name:
        work = pathlib.Path(name)
        (work / "lists/partial").mkdir(parents=True)
        (work / "sources.list").write_text(DEBIAN_SOURCE + "\n")
        (work / "apt.conf").write_text(
            f'Dir::Etc::SourceList "{work}/sources.list";\n'
            'Dir::Etc::SourceParts "-";\n'
            f'Dir::State::Lists "{work}/lists";\n'
            f'Dir::Cache "{work}";\n'
            "#clear APT::Update;\n")
        run("apt-get", "-c", "apt.conf", "update", cwd=work)
        run("apt-get", "-c", "apt.conf", "download", *packages, cwd=work)

        directory.mkdir(parents=True, exist_ok=True)
        for archive in sorted(work.glob("*.deb")):
            run("dpkg-deb", "--extract", archive, directory)


def install_from_conda(program, package):
    os.environ["PATH"] += f":{TOOLS / package}/bin"
    if shutil.which(program):
        return

    if not shutil.which("micromamba"):
        sys.exit(f"the program {program} is missing; install it, or install micromamba")
    run("micromamba", "create", "-qy", "-p", TOOLS / package, "-c", "conda-forge", package)


def install_from_system(*needs):
    run(ROOT / "scripts/install.sh", *needs)


def version_of(program):
    return re.search(r"\d+\.\d+\.\d+", run(program, "--version"))[0]


def run(*words, cwd=None):
    """Returns the output of a command, and shows it only if the command fails."""
    result = subprocess.run(words, cwd=cwd, stdout=subprocess.PIPE, text=True)
    if result.returncode:
        print(result.stdout, file=sys.stderr)
    result.check_returncode()
    return result.stdout
