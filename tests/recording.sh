#!/usr/bin/env bash
# recording.sh FILE: copies standard input to standard output, and records it in FILE as an SVG that shows each line at its time.
set -euo pipefail
export LC_ALL=C.UTF-8
columns=104 rows=0 lines= styles= times=()
began=${EPOCHREALTIME/./}

while IFS= read -r line; do
    printf '%s\n' "$line"
    case $line in
        $'\e'*) color='#79c0ff' line=${line#$'\e[1m'} line=${line%$'\e[0m'} ;;
        OK*) color='#56d364' ;;
        DEGRADED* | DOWN*) color='#e3b341' ;;
        *) color='#e6edf3' ;;
    esac
    [ ${#line} -le $columns ] || line=${line:0:columns-1}…
    line=$(sed 's/&/\&amp;/g; s/</\&lt;/g' <<<"$line")
    times+=($((${EPOCHREALTIME/./} - began)))
    lines+="<text x='16' y='$((14 + 18 * rows))' fill='$color' style='animation-name:a$rows'>$line</text>"$'\n'
    rows=$((rows + 1))
done

# The last picture stays for 12 s.
length=$((times[-1] + 12000000))
for row in "${!times[@]}"; do styles+="@keyframes a$row { 0% { opacity: 0 } $((100 * times[row] / length))% { opacity: 1 } }"$'\n'; done
cat >"$1" <<SVG
<svg xmlns='http://www.w3.org/2000/svg' width='$((32 + 8 * columns))' height='$((14 + 18 * rows))' xml:space='preserve'>
<style>
text { font: 13px ui-monospace, Menlo, Consolas, 'DejaVu Sans Mono', monospace; white-space: pre }
@media (prefers-reduced-motion: no-preference) { text { animation: $((length / 1000))ms step-end infinite } }
$styles</style>
<rect width='100%' height='100%' rx='8' fill='#0d1117'/>
$lines</svg>
SVG
