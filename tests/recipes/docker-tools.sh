# shellcheck shell=bash
# Docker, Compose and an image of nginx for the tests of docs/guide/docker.md. Sourced by compose.sh and ../services/compose.sh.
# Both define `fail` and `quietly_at`.

# unpack_docker DIRECTORY: unpacks the programs there, unless it has them. Installing Debian's packages would enable their services.
unpack_docker() {
    [ ! -e "$1/installed" ] || return 0
    command -v micromamba >/dev/null || fail "Compose and Traefik come from conda-forge: put micromamba into PATH"
    echo "unpacking Docker and Caddy from Debian, and Compose and Traefik from conda-forge, into $1"
    mkdir -p "$1/debs/partial"
    apt-get update -qq
    apt-get install -qq --download-only --reinstall --no-install-recommends \
        -o Dir::Cache::archives="$1/debs" -o APT::Sandbox::User=root docker.io caddy
    for deb in "$1"/debs/*.deb; do dpkg-deb --extract "$deb" "$1"; done
    rm -r "$1/debs"
    micromamba create --quiet --yes --root-prefix "$1/cache" --prefix "$1/conda" --override-channels \
        --channel conda-forge docker-compose traefik
    touch "$1/installed"
}
# compose_plugin DIRECTORY: prints the path of Compose's program.
compose_plugin() { find "$1/conda" -type f -name docker-compose -print -quit; }

# import_nginx HOST [PROGRAM...]: creates the image `nginx`, which also has the libraries of these programs.
# It has the paths and the stop signal of the official one. Its page names the host, and /slow takes 8 s.
import_nginx() {
    mkdir -p image/{etc/nginx/conf.d,var/{lib,log}/nginx,run,www}
    cp /etc/{passwd,group} image/etc
    echo "$1" >image/www/index.html
    truncate -s 8M image/www/slow
    ln -s /dev/stdout image/var/log/nginx/access.log
    ln -s /dev/stderr image/var/log/nginx/error.log
    echo 'events {} http { include conf.d/*.conf; }' >image/etc/nginx/nginx.conf
    echo 'server { listen 80; root /www; limit_rate 1m; }' >image/etc/nginx/conf.d/default.conf
    install -D -t image/bin "$(command -v nginx)"
    ldd image/bin/nginx "${@:2}" | sed -n 's|^\t[^/]*\(/[^ ]*\).*|\1|p' | sort -u | xargs cp --parents -t image
    tar -c -C image . | quietly_at "$1" docker import - nginx
    rm -r image
    # `docker import` cannot set the stop signal.
    quietly_at "$1" docker create --name template --stop-signal SIGQUIT nginx nginx -g 'daemon off;'
    quietly_at "$1" docker commit template nginx
}
