#!/bin/sh
# Makes the Debian package of a program that is already compiled, and prints its name:
#
#   packaging/debian/build.sh BINARY OUTDIR
#
# It needs dpkg-dev and binutils. The same program gives the same package, byte by byte.
set -eu

[ $# -eq 2 ] || {
	echo "usage: $0 BINARY OUTDIR" >&2
	exit 2
}
binary=$(realpath "$1")
mkdir -p "$2"
out=$(realpath "$2")
cd "$(dirname "$0")"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# dpkg-shlibdeps wants to stand in a source package.
root=$work/debian/quorate

# In Debian's order 0.2.0~rc1 comes before 0.2.0, and 0.2.0-rc1 after it.
version=$("$binary" --version | sed 's/^quorate //; s/ .*//; s/-/~/g')
arch=$(dpkg --print-architecture)
maintainer=${MAINTAINER:-The authors of Quorate <quorate@packages.invalid>}
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(stat -c %Y "$binary")}
export SOURCE_DATE_EPOCH
mkdir -p "$root/DEBIAN"

# put MODE FILE TARGET
put() {
	install -D -m "$1" "$2" "$root$3"
}

put 755 "$binary" /usr/bin/quorate
strip --strip-unneeded "$root/usr/bin/quorate"
put 644 quorate.service /lib/systemd/system/quorate.service
put 644 quorate-backup.service /lib/systemd/system/quorate-backup.service
put 644 quorate.toml /etc/quorate/quorate.toml
put 644 ../nginx-redis.conf /usr/share/quorate/nginx-redis.conf
put 644 ../haproxy-redis.cfg /usr/share/quorate/haproxy-redis.cfg
for file in rules/quorate.rules.yml rules/quorate.alerts.yml grafana/dashboards/quorate.json; do
	put 644 "../../docker/monitoring/$file" "/usr/share/quorate/monitoring/${file##*/}"
done

doc=/usr/share/doc/quorate
put 644 copyright $doc/copyright
put 644 ../../docs/quorate.example.toml $doc/examples/quorate.toml
put 644 ../../docs/production.md $doc/production.md
put 644 ../../CHANGELOG.md $doc/NEWS
cat >"$root$doc/changelog" <<END
quorate ($version) unstable; urgency=medium

  * See NEWS.gz.

 -- $maintainer  $(date -u -R -d "@$SOURCE_DATE_EPOCH")
END

mkdir -p "$root/usr/share/man/man1"
"$binary" manual "$root/usr/share/man/man1" >/dev/null
gzip -9n "$root"/usr/share/man/man1/*.1 "$root$doc/NEWS" "$root$doc/changelog"

"$binary" completions bash >"$work/bash"
"$binary" completions zsh >"$work/zsh"
"$binary" completions fish >"$work/fish"
put 644 "$work/bash" /usr/share/bash-completion/completions/quorate
put 644 "$work/zsh" /usr/share/zsh/vendor-completions/_quorate
put 644 "$work/fish" /usr/share/fish/vendor_completions.d/quorate.fish

printf 'Source: quorate\n\nPackage: quorate\nArchitecture: any\n' >"$work/debian/control"
# Debian's own libraries come first. A compiler from elsewhere may have put its libgcc on the loader's path.
libraries=$(cd "$work" && dpkg-shlibdeps -l"/lib/$(dpkg-architecture -qDEB_HOST_MULTIARCH)" -O debian/quorate/usr/bin/quorate)
libraries=${libraries#shlibs:Depends=}

install -m 755 postinst prerm postrm "$root/DEBIAN"
echo /etc/quorate/quorate.toml >"$root/DEBIAN/conffiles"
(cd "$root" && find lib usr -type f -exec md5sum {} + | LC_ALL=C sort -k 2) >"$root/DEBIAN/md5sums"
cat >"$root/DEBIAN/control" <<END
Package: quorate
Version: $version
Architecture: $arch
Maintainer: $maintainer
Installed-Size: $(du -sk --apparent-size "$root" | cut -f 1)
Depends: adduser, $libraries
Section: database
Priority: optional
Description: leaderless, always-writable key-value store
 Quorate keeps each value on several machines, in the manner of Amazon's
 Dynamo. Any node takes any request, over HTTP or the Redis protocol.
 Concurrent writes are both kept, and the client merges them.
 .
 This package runs a node as a service. It serves its own machine until
 /etc/quorate/quorate.toml names other nodes.
END

chmod -R u=rwX,go=rX "$root"
package=$out/quorate_${version}_$arch.deb
dpkg-deb --root-owner-group --build "$root" "$package" >/dev/null
echo "$package"
