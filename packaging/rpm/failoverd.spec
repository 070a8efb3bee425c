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
# The default python3 of RHEL 8 and 9 is too old, and RHEL 10 has no python3.11.
%global select_python \
for version in 3.11 3.12 3.13 3.14 3.15; do \
	if [ -x "/usr/bin/python$version" ]; then \
		ln -sf "/usr/bin/python$version" %{private}/bin/python \
		break \
	fi \
done
%global remove_bytecode find %{private} -type d -name __pycache__ -prune -exec rm -rf {} +

Name: failoverd
Version: %{failoverd_version}
Release: 1
Summary: Automatic failover for PostgreSQL streaming replication
License: Apache-2.0
# The bundled libraries are private: they must not satisfy other packages' dependencies.
AutoReqProv: no
Requires: (python3.11 or python3.12 or python3.13 or python3.14 or python3.15)
Requires: glibc >= 2.28
Requires: libgcc, libstdc++
Requires: systemd >= 239
Requires(pre,preun): findutils
Requires(post): coreutils, systemd
Recommends: openssh-clients
Suggests: fence-agents-all

%description
failoverd monitors a primary and its standbys. When the primary fails, it
fences the primary, promotes the standby with the most WAL and redirects
applications. If the old primary's disk is still readable, missing WAL is
copied from it before the promotion.

The package bundles its Python dependencies, because the distribution's
versions are too old.

%install
cp -a "%{tree}/etc" "%{tree}/usr" "%{buildroot}"
cp -a "%{tree}/lib/systemd" "%{buildroot}/usr/lib"
mv "%{buildroot}/usr/share/zsh/vendor-completions" "%{buildroot}/usr/share/zsh/site-functions"
# The scriptlets create this link.
ln -sfn python3 "%{buildroot}%{private}/bin/python"

%pre
# Bytecode would keep the directories that the new version no longer has.
[ ! -d %{private} ] || %{remove_bytecode} || :

%post
%{select_python}
systemd-sysusers failoverd.conf
install -d -m 750 -o root -g failoverd /etc/failoverd
# The unit also creates this directory, but `failoverd check` may run before the first start.
install -d -m 700 -o failoverd -g failoverd /var/lib/failoverd
[ "$1" = 1 ] || echo "To update the scripts on the database hosts, run: failoverd setup"

%triggerpostun -- python3.11, python3.12, python3.13, python3.14, python3.15
%{select_python}

%posttrans
# Unlike the post scriptlet, this one runs after the old version's files have been removed.
%{select_python}
%{private}/bin/python -m compileall -q -j 0 %{private}/lib || : # only speeds up startup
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
%{remove_bytecode} || :

%postun
# After a removal or a downgrade, no daemon would tell the keeper's service about a new primary.
if [ -d /run/failoverd.keeper ] && ! grep -qs failoverd-keeper /usr/lib/systemd/system/failoverd.service; then
	systemctl stop failoverd-keeper.service || :
	rm -rf /run/failoverd.keeper || :
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload || :

%files
%defattr(-,root,root,-)
# The post scriptlet creates this. Unpacking it would reset its group, and lock the running daemon out.
%ghost %dir %attr(750,root,root) %verify(not group) /etc/failoverd
/usr/bin/failoverd
%dir %{private}
%dir %{private}/bin
%{private}/bin/failoverd
%ghost %{private}/bin/python
%{private}/lib
%{private}/pyvenv.cfg
/usr/lib/systemd/system/*.service
/usr/lib/sysusers.d/failoverd.conf
/usr/share/failoverd
/usr/share/bash-completion/completions/failoverd
/usr/share/fish/vendor_completions.d/failoverd.fish
/usr/share/zsh/site-functions/_failoverd
%doc /usr/share/man/man8/failoverd.8.gz
%doc /usr/share/doc/failoverd
