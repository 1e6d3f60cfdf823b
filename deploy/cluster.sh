#!/usr/bin/env bash
# Runs a cluster on loopback: N nodes and a document store, all in one folder.
set -euo pipefail

usage() {
  cat <<'TEXT'
Usage: deploy/cluster.sh up N [DIR] [--no-docs]     start N nodes and the store, unless they run
       deploy/cluster.sh restart [DIR] NODE         restart a node: n1, n2, ...
       deploy/cluster.sh status [DIR]               print all processes as JSON
       deploy/cluster.sh down [DIR]                 stop all processes; the data stays in DIR

DIR defaults to ./.cluster. Node i listens at PORT+i-1 and serves metrics at
PORT+100+i-1; the document store listens at PORT-10. PORT defaults to the one with
which DIR was created, or to 7400.
The programs are taken from $BIN, or else from the first of these that has them:
${CARGO_TARGET_DIR:-target}/debug, PATH, ~/.cache/tidegate/target/debug.
`down` and `status` accept N, but ignore it.
TEXT
}

die() {
  echo "cluster.sh: $*" >&2
  exit 1
}

# How long to wait until a node answers, and until a process has ended.
ANSWER_SECONDS="${ANSWER_SECONDS:-60}"
END_SECONDS="${END_SECONDS:-30}"

# Sets BIN to the folder with the programs.
find_programs() {
  local folder on_path places=()
  on_path="$(command -v tidegated || true)"
  if [[ -n "${BIN:-}" ]]; then
    places=("$BIN")
  else
    places=("${CARGO_TARGET_DIR:-target}/debug" "${on_path%/*}" "${HOME:-}/.cache/tidegate/target/debug")
  fi
  for folder in "${places[@]}"; do
    if [[ -x "$folder/tidegated" && -x "$folder/tidegate" ]]; then
      BIN="$folder"
      return
    fi
  done
  die "tidegated and tidegate are not in ${BIN:-PATH}; build them with \`make cluster\`, or set BIN to their folder"
}

grpc_port() { echo $((PORT + $1 - 1)); }
metrics_port() { echo $((PORT + 100 + $1 - 1)); }
docs_port() { echo $((PORT - 10)); }

# The process id of NAME, if it runs and was started for this folder.
running() {
  local file="$DIR/$1.pid" pid
  [[ -r "$file" ]] || return 1
  pid="$(<"$file")"
  [[ "$pid" =~ ^[0-9]+$ && -r "/proc/$pid/cmdline" ]] || return 1
  # The id may belong to another process by now: checks that --data is in this folder.
  grep -sqzxF -- "$DIR/$1" "/proc/$pid/cmdline" || return 1
  [[ "$(awk '{print $3}' "/proc/$pid/stat" 2>/dev/null)" != Z ]] || return 1
  echo "$pid"
}

# Starts process NAME with the remaining arguments, unless it runs.
start() {
  local name="$1"
  shift
  if running "$name" >/dev/null; then
    return
  fi
  mkdir -p "$DIR/$name"
  # In a session of its own, so that Ctrl-C in the terminal does not stop it.
  setsid "$BIN/tidegated" "$@" </dev/null >>"$DIR/$name.log" 2>&1 &
  echo $! >"$DIR/$name.pid"
  disown
  # Until the new process has executed the program, `running` does not recognize it.
  local tries=50
  until running "$name" >/dev/null || ((tries-- == 0)); do sleep 0.02; done
}

# Fails if process NAME has ended, and prints the end of its log.
must_run() {
  running "$1" >/dev/null && return
  tail -n 20 "$DIR/$1.log" >&2
  die "$1 has ended; the end of $DIR/$1.log is above"
}

# Waits until process NAME accepts connections at PORT.
await_port() {
  local name="$1" port="$2" tries=$((ANSWER_SECONDS * 10))
  until (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    must_run "$name"
    ((tries-- > 0)) || die "$name does not listen at port $port after ${ANSWER_SECONDS} s; see $DIR/$name.log"
    sleep 0.1
  done
}

# Waits until node I answers and reports that all nodes are up.
await_node() {
  local name="n$1" port
  port="$(grpc_port "$1")"
  await_port "$name" "$port"
  "$BIN/tidegate" --endpoint "http://127.0.0.1:$port" status --wait "$ANSWER_SECONDS" >/dev/null ||
    die "$name does not answer; see $DIR/$name.log"
}

# Starts node number I, unless it runs.
start_node() {
  local join=(--join "127.0.0.1:$PORT")
  (($1 > 1)) || join=(--bootstrap)
  start "n$1" run --data "$DIR/n$1" --name "n$1" --listen "127.0.0.1:$(grpc_port "$1")" \
    --metrics-listen "127.0.0.1:$(metrics_port "$1")" "${join[@]}"
}

up() {
  local i fresh=yes
  [[ ! -e "$DIR/n1" ]] || fresh=no
  find_programs
  mkdir -p "$DIR"
  echo "$PORT" >"$DIR/port"
  if [[ "$DOCS" == yes ]]; then
    start docs documents --data "$DIR/docs" --listen "127.0.0.1:$(docs_port)"
  fi
  for ((i = 1; i <= N; i++)); do
    start_node "$i"
    # The first node creates the cluster, so the others have to wait for it. In an existing
    # cluster, it may need the others before it is ready.
    [[ "$i$fresh" != 1yes ]] || await_node 1
  done
  for ((i = 1; i <= N; i++)); do await_node "$i"; done
  if [[ "$DOCS" == yes ]]; then
    await_port docs "$(docs_port)"
  fi
}

# The numbers of the nodes that have pid files.
nodes() {
  local i
  for ((i = 1; i <= 99; i++)); do
    [[ ! -e "$DIR/n$i.pid" ]] || echo "$i"
  done
}

# Prints process NAME at PORT as JSON. Its id is null if it does not run.
entry() {
  local name="$1" port="$2" pid
  pid="$(running "$name")" || pid=null
  printf '{"name":"%s","endpoint":"http://127.0.0.1:%s","pid":%s}' "$name" "$port" "$pid"
}

status() {
  local i separator=""
  printf '{"dir":"%s","nodes":[' "$DIR"
  for i in $(nodes); do
    printf '%s' "$separator"
    entry "n$i" "$(grpc_port "$i")"
    separator=","
  done
  printf '],"documents":'
  if [[ -e "$DIR/docs.pid" ]]; then entry docs "$(docs_port)"; else printf 'null'; fi
  printf '}\n'
}

# Waits until NAME with process id PID has ended, at most END_SECONDS.
ended() {
  local tries=$((END_SECONDS * 10))
  while [[ "$(running "$1")" == "$2" ]]; do
    ((tries-- > 0)) || return 1
    sleep 0.1
  done
}

# Waits until NAME has ended after a signal, kills it if it does not, and removes its pid file.
await_end() {
  local name="$1" pid
  if pid="$(running "$name")" && ! ended "$name" "$pid"; then
    echo "cluster.sh: $name did not end in ${END_SECONDS} s; killing it" >&2
    kill -KILL "$pid" 2>/dev/null || true
  fi
  rm -f "$DIR/$name.pid"
}

# Stops node NAME, if it runs, and starts it with the current programs.
restart() {
  local name="$1" pid
  [[ "$name" =~ ^n[1-9][0-9]?$ && -e "$DIR/$name" ]] ||
    die "there is no node \"$name\" in $DIR; name one: cluster.sh restart n1"
  find_programs
  if pid="$(running "$name")"; then kill -TERM "$pid" 2>/dev/null || true; fi
  await_end "$name"
  start_node "${name#n}"
  await_port "$name" "$(grpc_port "${name#n}")"
}

# Signals all processes to end, waits for them, and kills those that are left.
down() {
  local names=() name pid
  for name in $(nodes); do names+=("n$name"); done
  if [[ -e "$DIR/docs.pid" ]]; then names+=(docs); fi
  for name in "${names[@]}"; do
    if pid="$(running "$name")"; then kill -TERM "$pid" 2>/dev/null || true; fi
  done
  for name in "${names[@]}"; do await_end "$name"; done
  status
}

[[ $# -gt 0 ]] || { usage >&2; exit 2; }
COMMAND="$1"
shift
N="" DIR="" DOCS=yes NODE=""
if [[ "$COMMAND" == restart && $# -gt 0 && "${!#}" != -* ]]; then
  NODE="${!#}"
  set -- "${@:1:$#-1}"
fi
for argument in "$@"; do
  case "$argument" in
    --no-docs) DOCS=no ;;
    --help | -h) usage; exit 0 ;;
    -*) usage >&2; exit 2 ;;
    *[!0-9]*) DIR="$argument" ;;
    *) N="$argument" ;;
  esac
done
DIR="$(realpath --canonicalize-missing -- "${DIR:-./.cluster}")"
# The ports must not change while the data exists, as the nodes know each other by address.
if [[ -r "$DIR/port" ]]; then
  kept="$(<"$DIR/port")"
  [[ "${PORT:-$kept}" == "$kept" ]] || die "$DIR was created with PORT=$kept; use that port or another folder"
  PORT="$kept"
fi
PORT="${PORT:-7400}"

case "$COMMAND" in
  up)
    [[ -n "$N" && "$N" -ge 1 && "$N" -le 99 ]] || die "name the number of nodes, from 1 to 99: cluster.sh up 3"
    up
    status
    ;;
  restart) restart "$NODE" ;;
  down) down ;;
  status) status ;;
  --help | -h | help) usage ;;
  *)
    usage >&2
    exit 2
    ;;
esac
