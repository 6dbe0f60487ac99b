# follow.sh COMMAND...: run the commands in one shell and in a new folder, as if they were pasted.
# Each command's output is followed by a line with its exit status. An unexpected failure ends the run.
folder=$(mktemp --directory --tmpdir=/var/tmp)
chmod 755 "$folder"
mkdir "$folder/work"
cd "$folder/work" || exit

# The output goes through a file, because a server that is left in the background would keep a pipe open.
for line in "$@"; do
  eval "$line"
  status=$?
  echo "--- exit status $status ---"
  [[ $status -eq 0 || $line == *'# fails' ]] || break
done </dev/null &>>"$folder/output"

jobs -pr | xargs --no-run-if-empty kill
cat "$folder/output"
rm -rf "$folder"
