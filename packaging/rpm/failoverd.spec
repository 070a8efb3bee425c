# Built by packaging/rpm/build, which defines `tree` and `failoverd_version`.
# The scriptlets correspond to those in packaging/debian; change both together.

# The files are final: do not strip, byte-compile or rewrite them.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# RHEL 8.0 cannot read zstd, and FIPS mode rejects MD5 (8 is SHA-256).
%global _binary_payload w6.gzdio
%global _binary_filedigest_algorithm 8

%global private /usr/lib/failoverd

Name: failoverd
Version: %{failoverd_version}
Release: 1
Summary: Automatic failover for PostgreSQL streaming replication
License: Apache-2.0
# The bundled libraries are private: they must not satisfy other packages' dependencies.
AutoReqProv: no
Requires: glibc >= 2.28
Requires: libgcc, libstdc++
Requires: systemd >= 239
Requires(pre): findutils
Requires(post): coreutils, systemd
Recommends: ca-certificates, openssh-clients
Suggests: fence-agents-all

%description
failoverd monitors a primary and its standbys. When the primary fails, it
fences the primary, promotes the standby with the most WAL and redirects
applications. If the old primary's disk is still readable, missing WAL is
copied from it before the promotion.

The package carries its own Python and libraries, and does not use the
system's.

%install
cp -a "%{tree}/etc" "%{tree}/usr" "%{buildroot}"
cp -a "%{tree}/lib/systemd" "%{buildroot}/usr/lib"
mv "%{buildroot}/usr/share/zsh/vendor-completions" "%{buildroot}/usr/share/zsh/site-functions"
# rpmbuild warns about absolute links.
ssl=%{buildroot}%{private}/python/ssl
ln -sfn ../../../../../etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem "$ssl/cert.pem"
ln -sfn ../../../../../etc/pki/tls/certs "$ssl/certs"
# A downgrade to 0.5.0 deletes the bytecode first, and rpm would warn about each missing file.
find "%{buildroot}%{private}" -name __pycache__ -prune -printf '%%%%missingok %{private}/%%P\n' \
	-o -type d -printf '%%%%dir %{private}/%%P\n' -o -printf '%{private}/%%P\n' >private-files

%pre
# 0.5.0 compiled its bytecode on the host, and that would keep its directories.
[ ! -d %{private}/lib ] || find %{private}/lib -type d -name __pycache__ -prune -exec rm -rf {} + || :

%post
systemd-sysusers failoverd.conf
install -d -m 750 -o root -g failoverd /etc/failoverd
# The unit also creates this directory, but `failoverd check` may run before the first start.
install -d -m 700 -o failoverd -g failoverd /var/lib/failoverd
[ "$1" = 1 ] || echo "To update the scripts on the database hosts, run: failoverd setup"

%posttrans
# Unlike the post scriptlet, this one runs after the old version's files have been removed.
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
	systemctl try-reload-or-restart failoverd-keeper.service || :
	# The daemon finishes any failover in progress before it restarts.
	systemctl try-restart failoverd.service 'failoverd@*.service'
fi

%preun
# The argument is the number of versions that remain installed: 0 means removal.
[ "$1" -eq 0 ] || exit 0
if [ -d /run/systemd/system ]; then
	systemctl stop failoverd.service 'failoverd@*.service' || exit
fi
systemctl --no-reload disable failoverd.service failoverd@.service || :
sh /usr/share/failoverd/removal-notice || :

%postun
# After a removal or a downgrade, no daemon would tell the keeper's service about a new primary.
if [ -d /run/failoverd.keeper ] && ! grep -qs failoverd-keeper /usr/lib/systemd/system/failoverd.service; then
	[ "$(systemctl is-active failoverd-keeper.service)" = inactive ] || systemctl stop failoverd-keeper.service || :
	rm -rf /run/failoverd.keeper || :
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload || :

%files -f private-files
# The post scriptlet creates this. Unpacking it would reset its group, and lock the running daemon out.
%ghost %dir %attr(750,root,root) %verify(not group) /etc/failoverd
/usr/bin/failoverd
/usr/lib/systemd/system/*.service
/usr/lib/sysusers.d/failoverd.conf
/usr/share/failoverd
/usr/share/bash-completion/completions/failoverd
/usr/share/fish/vendor_completions.d/failoverd.fish
/usr/share/zsh/site-functions/_failoverd
%doc /usr/share/man/man8/failoverd.8.gz
%doc /usr/share/doc/failoverd
