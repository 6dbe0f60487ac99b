# Runs ten jobs on both nodes. The nodes send their output to ports that srun has chosen.
for job in $(seq 10); do
  nodes=$(timeout 60 srun --nodes 2 printenv SLURMD_NODENAME | sort | paste -s -d ' ')
  if [ "$nodes" != "node1 node2" ]; then
    echo "job $job ran on '$nodes'" >&2
    exit 1
  fi
done
