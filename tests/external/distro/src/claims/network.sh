# network.sh NAME...: create a network namespace for each host, on a bridge in the namespace "lan".
# The hosts have 10.77.0.1, 10.77.0.2 and so on, on eth0. The first also has eth1, which leads to "outside".
ip netns add lan
ip -n lan link add lan0 up type bridge

number=0
for host in "$@"; do
  number=$((number + 1))
  ip netns add "$host"
  ip -n lan link add "port$number" master lan0 up type veth peer name eth0 netns "$host"
  ip -n "$host" address add "10.77.0.$number/24" dev eth0
  ip -n "$host" link set eth0 up
  ip -n "$host" link set lo up
done

ip netns add outside
ip -n outside link add eth0 up type veth peer name eth1 netns "$1"
ip -n outside address add 10.78.0.5/24 dev eth0
ip -n outside link set lo up
ip -n outside route add 224.0.0.0/4 dev eth0 # serve.py joins a multicast group
ip -n "$1" address add 10.78.0.1/24 dev eth1
ip -n "$1" link set eth1 up
