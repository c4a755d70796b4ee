# The preStop hook. Waits for up to $1 seconds until the other nodes can serve without this one.
#
# A node that is cut off, say by a wrong certificate, sees every group as unavailable, and never
# reports that it is safe to stop. It is part of no quorum, so the hook stops waiting for it.

# Long enough to outlast an election.
no_quorum_seconds_max=15

# Prints the node's HTTP response. This port needs no credentials, and the image has no curl.
get() {
  local host=${KONTIKI_LISTEN_HTTP%:*} port=${KONTIKI_LISTEN_HTTP##*:} response
  {
    printf 'GET %s HTTP/1.0\r\n\r\n' "$1" >&3
    read -r -d '' -t 5 response <&3
  } 3<> "/dev/tcp/${host//[][]/}/$port"
  echo "$response"
}

quorum_seen_at=0
until verdict=$(get /safe-to-stop); [[ $verdict == HTTP/1.?\ 200* ]]; do
  # An unavailable group has a negative number here.
  if [[ $(get /health) =~ \"failures_tolerated\":\ ?[0-9] ]]; then
    quorum_seen_at=$SECONDS
  elif ((SECONDS - quorum_seen_at >= no_quorum_seconds_max)); then
    echo "the node reaches no quorum"
    exit 0
  fi
  if ((SECONDS >= $1)); then
    echo "the node is not safe to stop: ${verdict##*$'\n'}" >&2
    exit 1
  fi
  sleep 1
done
