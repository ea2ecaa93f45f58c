#!/bin/sh
# Unpacks Laravel 13, Symfony 7.4 and the PHP that they need from Debian 14, and creates the program DIRECTORY/php:
#
#   tests/redis_programs/php/install.sh DIRECTORY
#
# It installs nothing into the system. Debian keeps only the latest release of each series, so only the series are pinned.
set -eu
[ $# = 1 ] || { echo "Usage: $0 DIRECTORY" >&2; exit 2; }
into=$(realpath -m "$1") suite=forky php=8.4
! cmp -s "$0" "$into/installed" || exit 0

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/state/lists/partial" "$work/cache/archives/partial" "$into"
# shellcheck disable=SC2016
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' 'Release: bookworm' | head -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages]" \
  "${mirror:?the sources of apt have no mirror of Debian 12} $suite main" >"$work/sources.list"

# With an empty status, apt downloads every dependency, including the C library.
private_apt() {
  apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=/dev/null \
    -o Dir::Etc::Preferences=/dev/null -o Dir::Etc::PreferencesParts=/dev/null \
    -o Dir::State="$work/state" -o Dir::State::status=/dev/null \
    -o Dir::Cache="$work/cache" -o APT::Sandbox::User=root "$@"
}
private_apt update
private_apt install --download-only --no-install-recommends "php$php-cli" "php$php-mbstring" "php$php-redis=6.*" \
  'php-illuminate-cache=13.*' 'php-illuminate-events=13.*' 'php-illuminate-queue=13.*' 'php-illuminate-redis=13.*' \
  'php-symfony-cache=7.4.*' 'php-symfony-event-dispatcher=7.4.*' 'php-symfony-redis-messenger=7.4.*'

rm -rf "$into/installed" "$into/unpacked"
for package in "$work"/cache/archives/*.deb; do
  dpkg-deb --extract "$package" "$into/unpacked"
  dpkg-deb --show "$package"
done >"$into/versions"

usr=$into/unpacked/usr
# Debian's autoloaders have absolute paths, which would load the system's older libraries.
grep -rlZ --include='*.php' /usr/share/php/ "$usr/share/php" | xargs -0r sed -i "s|/usr/share/php/|$usr/share/php/|g"
libraries=$usr/lib/$(uname -m)-linux-gnu
cat >"$into/php" <<EOF
#!/bin/sh
exec "$libraries"/ld-linux-*.so.? --library-path "$libraries" "$usr/bin/php$php" -n \\
  -d include_path="$usr/share/php" -d extension_dir="$(dirname "$usr"/lib/php/*/redis.so)" -d display_errors=stderr \\
  -d extension=ctype -d extension=mbstring -d extension=igbinary -d extension=redis "\$@"
EOF
chmod +x "$into/php"
"$into/php" -r 'new Redis();'
cp "$0" "$into/installed"
