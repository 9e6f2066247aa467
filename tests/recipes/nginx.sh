# shellcheck shell=bash
# A cluster whose nginx serves sites with TLS. Sourced after lab.sh.

# add_site HOST NAME [DAYS]: writes a site and its certificate. With a negative number of days, that has expired.
add_site() {
    local file=/etc/nginx/conf.d/$2
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$2" -keyout "$1$file.key" -out request 2>"$1/log/openssl"
    openssl x509 -req -in request -key "$1$file.key" -days "${3:-90}" -out "$1$file.crt" 2>"$1/log/openssl"
    echo "server { listen 443 ssl; server_name $2; ssl_certificate $file.crt; ssl_certificate_key $file.key; return 200; }" >"$1$file.conf"
}

create_nginx_cluster() {
    local host
    for host in lb1 lb2 lb3; do
        rm -rf "$host/etc/nginx"
        mkdir -p "$host/etc/nginx/conf.d" "$host/var/nginx" "$host/var/log/nginx"
        cat >"$host/etc/nginx/nginx.conf" <<END
pid /var/lib/nginx/nginx.pid;
error_log /var/log/nginx/error.log;
events {}
http { access_log off; server { listen 80; return 200; } include /etc/nginx/conf.d/*.conf; }
END
        add_site "$host" www.example.com
        quietly_at "$host" mount --bind /var/lib/log /var/log
        at "$host" nginx
    done

    # These tests measure no time, so their lease may outlast a stall of the machine.
    export HACLUSTERD_TEST_LONG_TIMERS=1
    create_cluster "nginx as a reverse proxy"
    wait_for all_are_ok
    wait_for quietly_at lb1 haclusterd move 10.0.0.100 lb1
}

# status_says HOST PATTERN
status_says() { grep -E "$2" <<<"$(quietly_at "$1" haclusterd status 2>&1)"; }
all_say() { status_says lb1 "$1" && status_says lb2 "$1" && status_says lb3 "$1"; }
