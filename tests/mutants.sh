#!/usr/bin/env bash
# Shows that the tests notice bugs. Each patch in a directory `mutants` plants one, in a copy of the
# project. The tests that the patch names must pass without it, and fail with it.
#
#   tests/mutants.sh [PATCH...]        all of them by default
#   tests/mutants.sh --since COMMIT    those whose patch, or a file that it patches, has changed since then
#
# A patch names each test in a line `Caught by: PACKAGE PROGRAM TEST`. PROGRAM is `lib` for unit tests.
# Patches that change only the bodies of functions share one build, in which the variable MUTANT activates one
# of them. A test must therefore pass that variable on to the programs that it starts.
#
# A second call with the same files and arguments repeats only the tests that were not run or had a fault.
# WORK names the directory for the copy and this progress. CARGO_FLAGS is added to every call of cargo.
set -euo pipefail
cd "$(dirname "$0")/.."
patches=(crates/*/mutants/*.patch tests/mutants/*.patch)
if [ "${1:-}" = --since ]; then
	changed=$(git diff --name-only "${2:?--since needs a commit}" -- && git ls-files --others --exclude-standard)
	set --
	for patch in "${patches[@]}"; do
		if grep -qxFf <(echo "$patch" && sed -n 's#^+++ b/##p' "$patch") <<<"$changed"; then set -- "$@" "$patch"; fi
	done
	[ $# -gt 0 ] || { echo "no file of a mutant has changed" && exit; }
fi
[ $# -gt 0 ] || set -- "${patches[@]}"
exec python3 -B tests/mutants.py "$@"
