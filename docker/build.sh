#!/bin/sh
# The build stage of docker/Dockerfile: `dependencies`, then `program` with the sources. Writes the
# program to /build/quorate.
set -eu

cargo_build() {
    set -- build --release --locked --bin quorate
    # Nothing is downloaded if the build context contains the sources of the crates.
    if [ -d vendor/actix ]; then
        set -- "$@" --offline \
            --config 'source.crates-io.replace-with="vendored"' \
            --config 'source.vendored.directory="vendor"'
    fi
    cargo "$@"
}

# Some crates build C code.
compiler() {
    if ! command -v cc >/dev/null; then
        apt-get update
        apt-get install -y --no-install-recommends gcc libc6-dev
    fi
}

dependencies() {
    compiler
    for crate in . crates/*; do
        mkdir -p "$crate/src"
        : >"$crate/src/lib.rs"
    done
    echo 'fn main() {}' >src/main.rs
    cargo_build
}

program() {
    # Makes the sources newer than the build of the empty ones.
    touch src/main.rs src/lib.rs crates/*/src/lib.rs
    cargo_build
    cp target/release/quorate quorate
}

if [ -f dist/quorate ]; then
    # The program exists already, built for a runtime image like this one.
    cp dist/quorate quorate
else
    "$1"
fi
