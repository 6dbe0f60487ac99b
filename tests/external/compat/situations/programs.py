"""The programs, and the situations that apply to each. Retries are off, because they would hide a failure."""

from .runs import COMPLETE, prints, receives, through_proxy
from .trial import QUICK_REFUSAL, REFUSING_INSTANCE, SIGNALS, SILENT_INSTANCE, SLOW_RECEIVER, UPLOAD, Trial

PAGE, REFUSAL = "served-page", r"\b503\b"
PYTHON, VENV, CONDA = "/usr/bin/python3", "$tools/venv/bin", "$tools/conda/bin"
SLOWLY = f"{PYTHON} -IS read_slowly.py"
CURL = "curl -sS http://web/"
DENO = f"env DENO_NO_UPDATE_CHECK=1 {CONDA}/deno run --allow-net --allow-read get_deno.js"
XH = f"{CONDA}/xh --ignore-stdin --body http://web/"
WGET = "wget --no-verbose --tries=1 --content-on-error -O - http://web/"
LFTP = "lftp -c 'set net:max-retries 1; cat http://web/page'"


def client(
    name: str,
    packages: str,
    command: str,
    *,
    upload: str = "",
    downloads: bool = True,
    build: str = "",
    page: str = PAGE,
    refusal: str = REFUSAL,
) -> list[Trial]:
    """Return the trials of a command that asks the server `web` once, and prints `page` or `refusal`.

    `upload` is a command that posts the file `blob`. `downloads` says whether it prints a long HTTP body.
    """
    runs = {
        QUICK_REFUSAL: prints(command, refusal),
        REFUSING_INSTANCE: prints(command, page),
        SILENT_INSTANCE: prints(command, page),
    }
    if downloads:
        runs[SLOW_RECEIVER] = prints(f"{SLOWLY} {command}", COMPLETE)
    if upload:
        runs[UPLOAD] = prints(upload, r"\b413\b")
    return [Trial(name, tuple(packages.split()), situation, run, build) for situation, run in runs.items()]


def proxy(name: str, package: str, command: str) -> list[Trial]:
    """Return the trials of a command that forwards port 8000 to the server `web`."""
    curl = "curl -sS http://proxy:8000/"
    runs = {
        SLOW_RECEIVER: prints(f"{SLOWLY} {curl}", COMPLETE),
        REFUSING_INSTANCE: prints(curl, PAGE),
        SILENT_INSTANCE: prints(curl, PAGE),
    }
    return [
        Trial(name, (package, "deb:curl"), situation, through_proxy(command, run)) for situation, run in runs.items()
    ]


def signalled(name: str, package: str, command: str, pattern: str = COMPLETE) -> Trial:
    """Return the trial of a command that gets signals while it uses sockets."""
    return Trial(name, (package,), SIGNALS, prints(command, pattern))


TRIALS = [
    *client("aria2", "deb:aria2", "sh get_aria2.sh", downloads=False),
    *client("axel", "deb:axel", "sh get_axel.sh", downloads=False),
    *client("curl", "deb:curl", CURL, upload=f"{CURL} -H Expect: --data-binary @blob"),
    *client("curl_cffi", "pypi:curl_cffi", f"{VENV}/python get_curl_cffi.py"),
    *client(
        "Dart",
        "conda:dart-sdk",
        "$tools/get-dart",
        upload="$tools/get-dart blob",
        build=f"{CONDA}/dart --suppress-analytics compile exe get.dart -o $tools/get-dart",
    ),
    *client("Deno", "conda:deno", DENO, upload=f"{DENO} blob"),
    *client("Erlang", "deb:erlang-base", "escript get.erl", downloads=False),
    *client("gawk", "deb:gawk", "env GAWK_SOCK_RETRIES=1 gawk -f get.awk"),
    *client("GLib", "deb:gir1.2-glib-2.0 deb:python3-gi", f"{PYTHON} get_glib.py"),
    *client("Guile", "deb:guile-3.0", "guile-3.0 --no-auto-compile get.scm", downloads=False),
    *client("lftp", "deb:lftp", LFTP.replace("-c '", "-c 'debug 5; ")),
    *client(
        "libevent",
        "deb:libevent-dev deb:gcc",
        "$tools/get-libevent",
        build="gcc get_libevent.c -levent -o $tools/get-libevent",
    ),
    *client("LuaSocket", "deb:lua-socket deb:lua5.4", "lua5.4 get.lua"),
    *client("Lynx", "deb:lynx", "lynx -source http://web/"),
    *client("MariaDB", "deb:mariadb-client", "mariadb --no-defaults --host web", downloads=False),
    *client(
        "Mosquitto",
        "deb:mosquitto-clients",
        "mosquitto_pub -h web -t topic -m text",
        downloads=False,
        page="not authorised",
        refusal="broker unavailable",
    ),
    *client("Ncat", "deb:ncat", "sh send_request.sh ncat --no-shutdown web 80"),
    *client("netcat-openbsd", "deb:netcat-openbsd", "sh send_request.sh nc.openbsd web 80"),
    *client("obstore", "pypi:obstore", f"{VENV}/python get_obstore.py"),
    *client("OpenLDAP", "deb:ldap-utils", "ldapwhoami -x -o nettimeout=10 -H ldap://web", downloads=False),
    *client("OpenSSH", "deb:openssh-client", "ssh -v -F none -o ConnectTimeout=10 web", downloads=False),
    *client("Perl HTTP::Tiny", "deb:perl", "perl get_tiny.pl", upload="perl get_tiny.pl blob"),
    *client("Perl LWP", "deb:libwww-perl", "lwp-request http://web/"),
    *client("PHP", "deb:php8.2-cli", "php get.php"),
    *client("redis-cli", "deb:redis-tools", "redis-cli -h web ping", downloads=False),
    *client("Ruby", "deb:ruby3.1", "ruby --disable-gems get.rb", upload="ruby --disable-gems get.rb blob"),
    *client("Rust std", "deb:rustc", "$tools/get-rust", build="/usr/bin/rustc get.rs -o $tools/get-rust"),
    *client("Tcl", "deb:tcl8.6", "tclsh8.6 get.tcl", downloads=False),
    *client(
        "uv",
        "pypi:uv",
        f"env UV_HTTP_RETRIES=0 {VENV}/uv pip compile --no-index --python {PYTHON} http://web/requirements.txt",
        downloads=False,
    ),
    *client("w3m", "deb:w3m", "w3m -dump_source http://web/"),
    *client("wget", "deb:wget", WGET, upload=f"{WGET} --post-file=blob"),
    *client("xh", "conda:xh", XH, upload=f"{XH} @blob"),
    *proxy("Apache httpd", "deb:apache2-bin", "apache2 -d . -f apache.conf -X"),
    *proxy("HAProxy", "deb:haproxy", "haproxy -f haproxy.conf"),
    *proxy("lighttpd", "deb:lighttpd", "lighttpd -D -f lighttpd.conf"),
    *proxy("nginx", "deb:nginx-light", "nginx -e stderr -p . -c nginx.conf"),
    *proxy("socat", "deb:socat", "socat TCP-LISTEN:8000,reuseaddr TCP:web:80,connect-timeout=10"),
    *proxy("stunnel", "deb:stunnel4", "stunnel4 stunnel.conf"),
    Trial(
        "ZeroMQ",
        ("deb:python3-zmq",),
        SLOW_RECEIVER,
        receives(f"{PYTHON} zeromq.py receive", 5557, f"{PYTHON} zeromq.py send"),
    ),
    signalled("lftp: its resolver ends, request", "deb:lftp", LFTP, PAGE),
    signalled("Perl: children end, listen", "deb:perl", "perl signals.pl child listen"),
    signalled("Perl: children end, requests", "deb:perl", "perl signals.pl child request"),
    signalled("Perl: 100 Hz timer, requests", "deb:perl", "perl signals.pl timer request"),
    signalled("Perl: 1 kHz SIGUSR1, requests", "deb:perl", "perl signals.pl usr1 request"),
    signalled("PHP: children end, listen", "deb:php8.2-cli", "php signals.php"),
    signalled("Python: children end, requests", "deb:python3", f"{PYTHON} signals.py"),
    signalled("Ruby: children end, listen", "deb:ruby3.1", "ruby --disable-gems signals.rb listen"),
    signalled("Ruby: children end, requests", "deb:ruby3.1", "ruby --disable-gems signals.rb request"),
]
