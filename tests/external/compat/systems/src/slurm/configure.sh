# Writes slurm.conf for a cluster at localhost that belongs to the current user, and needs no privileges.
set -e
mkdir -p spool/controller spool/node1 spool/node2
cat >slurm.conf <<END
ClusterName=batch
SlurmctldHost=localhost
NodeName=node[1-2] NodeHostname=localhost Port=[7001-7002]
PartitionName=all Nodes=ALL Default=YES

AuthType=auth/none
CredType=cred/none
ProctrackType=proctrack/pgid
SlurmUser=$(id -un)
SlurmdUser=$(id -un)

StateSaveLocation=$PWD/spool/controller
SlurmctldPidFile=$PWD/spool/controller.pid
SlurmdSpoolDir=$PWD/spool/%n
SlurmdPidFile=$PWD/spool/%n.pid
END
