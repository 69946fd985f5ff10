# shellcheck shell=bash
# Pictures of a running upgrade for the documentation: the full-screen view in a terminal, and the
# web page.

# pictures_prepare: installs the programs that make the pictures, and switches on the web page
pictures_prepare() {
  need chromium fonts-dejavu-core pngquant tmux
  # On a loopback address, the page needs no certificate.
  on coordinator sh -c 'echo "page-listen = \"127.0.0.1:7444\"" >> /etc/liftlock/coordinator.toml'
  on coordinator systemctl restart liftlock
  within 60 "the agents of all nodes to connect again" agents_connected
}

# pictures_take FOLDER: saves screen.png, page.png and page-phone.png in this folder, while kubeadm
# upgrades the last control plane
pictures_take() {
  local step=kubeadm-upgrade-node
  ((CONTROL_PLANES > 1)) || step=kubeadm-upgrade-apply
  PICTURE_FILES=$(mktemp --directory)
  trap 'rm -rf "$PICTURE_FILES"' EXIT
  mkdir -p "$1"
  kubeadm_upgrades "cp$CONTROL_PLANES" "$step"
  screen_save "$PICTURE_FILES/screen.html"
  page_save "$PICTURE_FILES/page.html"
  picture "$PICTURE_FILES/screen.html" 956 604 "$1/screen.png"
  picture "$PICTURE_FILES/page.html" 960 860 "$1/page.png"
  picture "$PICTURE_FILES/page.html" 390 844 "$1/page-phone.png"
}

# screen_save FILE: saves the full-screen view as HTML
screen_save() {
  # `liftlock` shows no full-screen view in a terminal without a size. Docker 20 sets the size only
  # after the program has started, so `stty` sets it first.
  terminal start-server \; set-option -g status off \; new-session -d -x 110 -y 32 \
    docker exec --interactive --tty --env TERM=xterm-256color "${PREFIX}coordinator" \
    sh -c 'stty columns 110 rows 32 && exec liftlock status --watch'
  within 120 "the output of kubeadm and the events on the screen" screen_is_full
  terminal capture-pane -e -p | as_html > "$1"
  terminal kill-server
}

# terminal COMMAND...: runs a tmux command, and ignores the user's tmux configuration
terminal() { tmux -u -L "${PREFIX}liftlock-pictures" -f /dev/null "$@"; }

screen_is_full() {
  local text
  text=$(terminal capture-pane -p)
  [[ $text == *"Waiting for the kubelet"*"Events (UTC)"* ]]
}

# as_html: turns the text and the colours of a terminal into HTML
as_html() {
  cat << 'HEAD'
<!DOCTYPE html>
<meta charset="utf-8">
<style>
  body { margin: 0; background: #0d1117; color: #e6edf3; }
  pre { margin: 14px; font: 14px/18px "DejaVu Sans Mono", monospace; }
</style>
<pre>
HEAD
  # awk splits the input at escape sequences. So every record except the first starts with the codes
  # of a sequence, such as "1;31m".
  gawk '
    BEGIN {
      RS = "\033\\["
      css[1] = "font-weight: bold;"; css[2] = "opacity: 0.6;"; css[39] = "color: inherit;"
      css[31] = "color: #ff8e87;"; css[32] = "color: #56d364;"; css[33] = "color: #e3b341;"
    }
    NR > 1 {
      end = index($0, "m")
      codes = substr($0, 1, end - 1)
      $0 = substr($0, end + 1)
      gsub(/38;5;/, "3", codes) # another way to write the same colours
      count = split(codes, code, ";")
      for (i = 1; i <= count; i++) style = code[i] == 0 ? "" : style css[code[i]]
    }
    {
      gsub(/&/, "\\&amp;")
      gsub(/</, "\\&lt;")
      printf "<span style=\"%s\">%s</span>", style, $0
    }'
}

# page_save FILE: signs in to the web page as a browser does, and saves the page with its style
page_save() {
  local link site
  link=$(liftlock page)
  site=${link%/sign-in*}
  # The link opens a form that contains the sign-in code. curl submits this form and follows the
  # redirect.
  on coordinator curl --silent --show-error --fail --location --cookie "" --header "Origin: $site" --data "${link#*\?}" "$site/sign-in" |
    sed 's|"/style.css"|"style.css"|' > "$1"
  grep --quiet 'id="nodes"' "$1" || die "$site does not show the upgrade"
  on coordinator curl --silent --show-error --fail "$site/style.css" > "$(dirname "$1")/style.css"
}

# picture PAGE WIDTH HEIGHT FILE: draws a local HTML file. Chromium contacts no server.
picture() {
  timeout 60 chromium --headless --no-sandbox --disable-gpu --disable-quic --no-first-run --disable-background-networking \
    --disable-component-update --disable-sync --host-resolver-rules='MAP * ~NOTFOUND' --user-data-dir="$PICTURE_FILES/profile" \
    --hide-scrollbars --force-device-scale-factor=2 --window-size="$2,$3" --screenshot="$PICTURE_FILES/large.png" "file://$1"
  pngquant --strip --force --output "$4" 64 "$PICTURE_FILES/large.png"
  rm "$PICTURE_FILES/large.png"
}
