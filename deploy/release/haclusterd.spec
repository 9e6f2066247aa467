# The RPM has the files of the Debian package. rpm.sh defines `version`, `release` and `files_from`.
%global __os_install_post %{nil}
%global _build_id_links none

Name: haclusterd
Version: %{version}
Release: %{release}
Summary: Failover of virtual IP addresses for nginx hosts
License: MIT OR Apache-2.0
Requires(post): systemd
Requires(preun): systemd
Recommends: ca-certificates

%description
Keeps a virtual IP address on one of several nginx hosts, and moves it
when that host, its link, its nginx or its daemon fails.

%install
cp -a %{files_from}/. %{buildroot}
rm -r %{buildroot}/usr/share/lintian
mv %{buildroot}/usr/share/zsh/vendor-completions %{buildroot}/usr/share/zsh/site-functions

%post
systemd-sysusers haclusterd.conf
[ "$1" != 1 ] || systemctl --quiet --no-reload enable haclusterd
# An earlier release may have written another drop-in for certbot.
if ls /etc/systemd/system/*certbot*.service.d/haclusterd.conf >/dev/null 2>&1; then
    /usr/sbin/haclusterd files prepare-certbot || true
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    # A proxy that already runs does not start what its new drop-in wants.
    for proxy in nginx haproxy openresty angie; do
        ! systemctl is-active --quiet $proxy || systemctl start haclusterd-handover@$proxy || true
    done
    # The running daemon may only end if the new program can start with its files.
    pid=$(systemctl show --value --property MainPID haclusterd.service) || pid=0
    if [ "${pid:-0}" != 0 ] && ! /usr/sbin/haclusterd check --daemon "$pid"; then
        echo "haclusterd: the new version cannot start, so the old daemon keeps running. Do not restart it yet." >&2
        echo "Fix the problem above, and finish the upgrade: sh -c 'haclusterd check --daemon $pid && systemctl restart haclusterd'" >&2
        exit 1
    fi
    systemctl try-restart haclusterd || true
fi

%preun
if [ "$1" = 0 ]; then
    systemctl --quiet --no-reload disable haclusterd
    [ ! -d /run/systemd/system ] || systemctl stop haclusterd 'haclusterd-handover@*'
fi

%files
/usr/sbin/haclusterd
/usr/lib/systemd/system/*
/usr/lib/sysusers.d/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/man/man1/*
/usr/share/man/man5/*
/usr/share/doc/haclusterd
