#!/bin/sh
# Installs a package on this machine as nobody else sees it, and runs what the unit says.
# Arguments: the package, an empty folder, the script that is run where the package is installed.
# To be run in mount, network and process namespaces of its own: all of it is gone when this ends.
set -eu
mount --make-rprivate /
mount -t tmpfs tmpfs "$2"
mkdir "$2/upper" "$2/work" "$2/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$2/upper,workdir=$2/work" "$2/root"
mount -t proc proc "$2/root/proc"
mount --rbind /dev "$2/root/dev"
ip link set lo up
cp "$1" "$2/root/package.deb"
cp "$3" "$2/root/unit.py"
# Nothing of this machine is to start it.
rm -rf "$2/root/run/systemd/system"
chroot "$2/root" env TMPDIR=/tmp lintian --allow-root --no-cfg --fail-on error,warning /package.deb
chroot "$2/root" dpkg -i /package.deb
[ "$(chroot "$2/root" stat -c %G:%a /etc/quorate/quorate.conf)" = quorate:640 ]
for file in man/man1/quorate.1.gz bash-completion/completions/quorate doc/quorate/alerts.yml; do
    dpkg-deb --contents "$1" | grep "usr/share/$file"
done
python=$(python3 -c 'import sys; print(sys.executable)')
chroot "$2/root" unshare --mount "$python" /unit.py
# The script of an upgrade keeps the rewritten file, and the server's access to it.
chroot "$2/root" env DPKG_MAINTSCRIPT_PACKAGE=quorate /var/lib/dpkg/info/quorate.postinst configure 0
grep -q '^timeout 7$' "$2/root/etc/quorate/quorate.conf"
[ "$(chroot "$2/root" stat -c %G:%a /etc/quorate /etc/quorate/quorate.conf | xargs)" = "quorate:775 quorate:640" ]
chroot "$2/root" dpkg --purge quorate
[ ! -e "$2/root/var/lib/quorate" ]
[ ! -e "$2/root/etc/quorate" ]
[ -z "$(chroot "$2/root" dpkg-statoverride --list '/etc/quorate*')" ]
