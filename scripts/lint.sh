#!/usr/bin/env bash
# Runs ruff, biome and shellcheck on all scripts, and mypy on the Python that is no test. It skips the older files in
# .ci/unlinted. The types of the Python client need its dependencies, so clients/test.sh checks those.
#
#   scripts/lint.sh [--write | --install]      --write formats the files, and --install only installs the linters
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/.."

# The last commit whose files may be in .ci/unlinted.
last_unlinted=f7ce3473
ruff=0.17.9 mypy=2.5.0 biome=2.6.13
tools=$PWD/target/tools/lint-$ruff-$mypy-$biome

scripts/install.sh python3=python3 shellcheck=shellcheck
if [[ ! -x $tools/node_modules/.bin/biome ]]; then
  python3 -c 'import ensurepip' 2>/dev/null || scripts/install.sh ensurepip=python3-venv
  python3 -m venv "$tools"
  "$tools/bin/pip" install --quiet --disable-pip-version-check "ruff==$ruff" "mypy==$mypy"
  npm install --prefix "$tools" --silent --no-audit --no-fund "@biomejs/biome@$biome"
fi
[[ ${1:-} != --install ]] || exit 0
PATH=$tools/bin:$tools/node_modules/.bin:$PATH

# A shallow clone lacks that commit.
if git cat-file -e "$last_unlinted" 2>/dev/null; then
  if grep -v '^#' .ci/unlinted | grep -vxFf <(git ls-tree -r --name-only "$last_unlinted"); then
    echo "These files are new, and must pass the linters. Remove them from .ci/unlinted." >&2
    exit 1
  fi
fi

all=$(git ls-files --cached --others --exclude-standard | grep -vxFf <(git ls-files --deleted))
new=$(grep -vxFf .ci/unlinted <<<"$all")

# Prints the new files with this extension, or whose first line names this interpreter.
scripts_in() {
  # shellcheck disable=SC2016
  xargs -d '\n' awk -v name="[.]$1\$" -v first="^#!.*[/ ]$2" \
    'FILENAME ~ name || $0 ~ first { print FILENAME } { nextfile }' <<<"$new"
}

mapfile -t python < <(scripts_in py python && grep '^clients/.*\.py$' <<<"$all")
mapfile -t typed < <(scripts_in py python | grep -Ev '^clients/python/chinwag/|(^|/)tests?[/._]')
mapfile -t web < <(grep -E '\.([cm]?[jt]s|[jt]sx|css)$|^clients/typescript/.*\.json$' <<<"$new" | grep -v /dist/)
mapfile -t shell < <(scripts_in sh '(ba)?sh')

if [[ ${1:-} == --write ]]; then
  ruff check --no-cache --quiet --select I --fix "${python[@]}"
  ruff format --no-cache --quiet "${python[@]}"
  biome check --write "${web[@]}"
  exit
fi

status=0
ruff check --no-cache --quiet "${python[@]}" || status=1
ruff format --no-cache --quiet --diff "${python[@]}" || status=1
biome check --error-on-warnings "${web[@]}" || status=1
shellcheck "${shell[@]}" || status=1
# One file at a time, because scripts in different folders have the same names. The older ones have no types.
for file in "${typed[@]}"; do
  MYPYPATH=scripts/book:scripts/browser:clients/python:tools/bench mypy --strict --allow-untyped-calls \
    --follow-imports=silent --no-error-summary --cache-dir "$tools/cache" "$file" || status=1
done
[[ $status == 0 ]] || echo "The linters have failed. \`$0 --write\` corrects the formatting." >&2
exit "$status"
