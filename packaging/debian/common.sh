# What the tests of the package share.

ok() {
	echo "ok: $*"
}

fail() {
	echo "FAILED: $*" >&2
	exit 1
}

# check WHAT COMMAND…: the command's output is left in the file $said.
check() {
	what=$1
	shift
	"$@" >"$said" 2>&1 || {
		cat "$said" >&2
		fail "$what"
	}
	ok "$what"
}

# eventually COMMAND…: the limit of a minute guards against a hang.
eventually() {
	end=$(($(date +%s) + 60))
	until "$@"; do
		[ "$(date +%s)" -lt $end ] || return 1
		sleep 0.2
	done
}

# build_packages BINARY DIRECTORY: makes first.deb, and next.deb with a higher version and other comments in its configuration.
build_packages() {
	# Compression would take most of the time.
	export DPKG_DEB_COMPRESSOR_TYPE=none
	built=$(./build.sh "$1" "$2")
	mv "$built" "$2/first.deb"
	dpkg-deb -R "$2/first.deb" "$2/next"
	sed -i 's/^Version: .*/&+next/' "$2/next/DEBIAN/control"
	echo '# A new comment.' >>"$2/next/etc/quorate/quorate.toml"
	dpkg-deb --root-owner-group -b "$2/next" "$2/next.deb" >/dev/null
	rm -r "$2/next"
}

# copy_machine DIRECTORY: mounts an overlay over this machine's files at DIRECTORY/root.
copy_machine() {
	mkdir -p "$1/top" "$1/root"
	mount -t tmpfs tmpfs "$1/top"
	mkdir "$1/top/upper" "$1/top/work"
	mount -t overlay -o "lowerdir=/,upperdir=$1/top/upper,workdir=$1/top/work" overlay "$1/root"
	# Or else each installation indexes all manual pages of the machine, for seconds.
	rm -f "$1/root/var/lib/man-db/auto-update"
}
