# Built by `pack`, from the unpacked Debian package.

# The program is stripped already, and stays the one whose checksum is signed.
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost plinth
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
%global source_date_epoch_from_changelog 0

Name: plinth
Version: %{plinth_version}
Release: %{plinth_release}
Summary: Distributed object store that speaks S3
License: Apache-2.0
Group: System Environment/Daemons
Packager: Plinth maintainers <maintainers@plinth.example>
Requires: systemd >= 252
Requires(post): systemd
Recommends: xfsprogs
Suggests: smartmontools

%description
Plinth is one program for all roles of a cluster and for its operators.
The package adds systemd units. It starts no node, and restarts none at an
upgrade.

%install
cp -a %{unpacked}/. %{buildroot}
cd %{buildroot}
mv lib/* usr/lib/
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
rm -r lib usr/share/lintian usr/share/doc/plinth/changelog.Debian.gz

%post
systemd-sysusers plinth.conf
systemd-tmpfiles --create plinth.conf
# The target has no nodes until the operator enables some.
if [ "$1" = 1 ]; then
    systemctl enable plinth.target >/dev/null 2>&1 || true
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi

%preun
# Nodes stop when the package is removed, and not when it is upgraded. Their folders and disks stay.
if [ "$1" = 0 ]; then
    systemctl disable plinth.target >/dev/null 2>&1 || true
    if [ -d /run/systemd/system ]; then
        systemctl stop plinth.target 'plinth@*.service' || true
    fi
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi

%files
/usr/bin/plinth
/usr/lib/systemd/system/plinth*
/usr/lib/sysusers.d/plinth.conf
/usr/lib/tmpfiles.d/plinth.conf
/usr/lib/udev/rules.d/65-plinth.rules
/usr/libexec/plinth
/usr/share/bash-completion/completions/plinth
/usr/share/fish/vendor_completions.d/plinth.fish
/usr/share/zsh/site-functions/_plinth
/usr/share/plinth
%doc /usr/share/doc/plinth
%doc /usr/share/man/man1/plinth*

%changelog
* Tue Dec 29 2026 Plinth maintainers <maintainers@plinth.example> - %{version}-%{release}
- The changes are in /usr/share/doc/plinth/changelog.gz.
