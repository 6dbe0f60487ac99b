# leave-confined.sh SLEEP: print this shell's AppArmor label, and leave behind a copy of sleep that has its own profile.
cat /proc/self/attr/current
"$1" 9999 &>/dev/null &
until grep -q "$1" /proc/$!/attr/current; do
  kill -0 $! || exit
  sleep 0.1
done
