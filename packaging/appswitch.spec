# The files are built already: tools/packages fills in the variables.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w9.zstdio

Name: appswitch
Version: $version
Release: $release
Summary: Names, addresses and policy for unmodified programs
# Those of AppSwitch and glibc, and the main ones of what is bundled. /usr/libexec/appswitch/licences has the details.
License: Apache-2.0 AND MIT AND (MIT OR GPL-2.0-only) AND LGPL-2.1-or-later AND Python-2.0 AND BSD-3-Clause AND MPL-2.0
# The container runtime and the launcher are statically linked.
Provides: bundled(glibc) = $static_libc
Provides: bundled(python3), bundled(openssl)
AutoReqProv: no
Requires: glibc >= $libc, libgcc, iproute, nftables, wireguard-tools
Requires(post): /usr/sbin/groupadd

%description
$description.

%install
cp -a "$root/." "%{buildroot}"

# Not before the old version's files are gone.
%posttrans
/usr/libexec/appswitch/hook installed

%preun
if [ "$$1" = 0 ]; then
  /usr/libexec/appswitch/hook removing
  rm -f /etc/systemd/system/multi-user.target.wants/appswitch.service
fi

%files
%dir /etc/appswitch
%config(noreplace) /etc/appswitch/appswitch.toml
/usr/bin/appswitch
/usr/lib/systemd/*/appswitch.service
/usr/libexec/appswitch
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/appswitch
%doc /usr/share/man/man1/*
