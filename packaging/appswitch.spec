# The files are built already: tools/packages fills in the variables.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: appswitch
Version: $version
Release: $release
Summary: Names, addresses and policy for unmodified programs
License: Apache-2.0 AND MIT AND (MIT OR GPL-2.0-only) AND LGPL-2.1-or-later
# The container runtime and the launcher are statically linked.
Provides: bundled(glibc) = $static_libc
AutoReqProv: no
Requires: python3 >= $python, glibc >= $libc, $libraries
Suggests: iproute, nftables, wireguard-tools
Requires(post): /usr/sbin/groupadd

%description
$description.

%install
cp -a "$root/." "%{buildroot}"

# Not before the old version's files are gone.
%posttrans
/usr/bin/python3 -m compileall -fq /usr/lib/appswitch
/usr/libexec/appswitch/hook installed

%preun
if [ "$$1" = 0 ]; then
  /usr/libexec/appswitch/hook removing
  rm -f /etc/systemd/system/multi-user.target.wants/appswitch.service
fi
find /usr/lib/appswitch -name __pycache__ -prune -exec rm -rf {} + || true

%files
%dir /etc/appswitch
%config(noreplace) /etc/appswitch/appswitch.toml
/usr/bin/appswitch
/usr/lib/appswitch
/usr/lib/systemd/*/appswitch.service
/usr/libexec/appswitch
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/appswitch
%doc /usr/share/man/man1/*
