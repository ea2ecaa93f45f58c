#!/usr/bin/env bash
# Shows that the tests notice bugs. Each patch in a directory `mutants` plants one, in a copy of the
# project. The tests that the patch names must pass without it, and fail with it.
#
#   tests/mutants.sh [PATCH...]        all of them by default
#
# A patch names each test in a line `Caught by: PACKAGE PROGRAM TEST`. PROGRAM is `lib` for unit tests.
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# -gt 0 ] || set -- crates/*/mutants/*.patch tests/mutants/*.patch
project=$PWD
work=${WORK:-$project/target/mutants}

# Unchanged files keep their times in the copy, so that cargo compiles only what has changed.
mkdir -p "$work/copy/target"
ln -sfn "$project/target/tools" "$work/copy/target/tools"
git ls-files --cached --others --exclude-standard | while read -r file; do
	[ ! -f "$file" ] || cmp -s "$file" "$work/copy/$file" || install -D "$file" "$work/copy/$file"
done
(cd "$work/copy" && find . -name '*.rs' -not -path './target/*') | while read -r file; do
	[ -f "$file" ] || rm "$work/copy/$file"
done
cd "$work/copy"
git init -q

# The copy shares the project's compiled dependencies. With a wrapper, cargo keeps its own crates apart.
export CARGO_BUILD_BUILD_DIR=$project/target CARGO_TARGET_DIR=$work/built RUSTC_WORKSPACE_WRAPPER=/usr/bin/env
unset ALL_SEEDS PROGRAM_UNDER_TEST

# PACKAGE PROGRAM TEST: prints passed, failed, or broken if the test is missing or does not end.
outcome() {
	local target=(--lib) packages=(-p "$1")
	[ "$2" = lib ] || target=(--test "$2")
	# As in the gate.
	[ "$2" != simulation ] || local -x ALL_SEEDS=1
	# With other packages selected, dependencies get other features and are compiled again.
	case $1 in quorate-core | quorate-check) ;; *) packages=() ;; esac
	# A test that waits in vain fails only after minutes, and later on a busy machine.
	cargo quick "${packages[@]}" "${target[@]}" --no-run >"$work/output" 2>&1 &&
		timeout 900 cargo quick "${packages[@]}" "${target[@]}" -- --exact --include-ignored "$3" >"$work/output" 2>&1 || true
	if grep -q ' 0 passed; 1 failed' "$work/output"; then
		echo failed
	elif grep -q ' 1 passed; 0 failed' "$work/output"; then
		echo passed
	else
		tail -n 20 "$work/output" >&2
		echo broken
	fi
}

tests_of() {
	sed -n 's/^Caught by: //p' "$@" | sort -u
}

faults=0
while read -r package program test; do
	result=$(outcome "$package" "$program" "$test" </dev/null)
	[ "$result" = passed ] || { echo "WITHOUT A MUTANT, $result: $test" && faults=$((faults + 1)); }
done < <(tests_of "$@")

for patch; do
	git apply "$patch"
	while read -r package program test; do
		result=$(outcome "$package" "$program" "$test" </dev/null)
		verdict="caught by"
		[ "$result" = failed ] || verdict="NOT CAUGHT, $result:" faults=$((faults + 1))
		printf '%-30s %s %s\n' "$(basename "$patch" .patch)" "$verdict" "$test"
	done < <(tests_of "$patch")
	git apply --reverse "$patch"
done
echo "$# mutants, $faults faults"
[ "$faults" -eq 0 ]
