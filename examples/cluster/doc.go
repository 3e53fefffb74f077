// Cluster runs one node of a replicated topic log per process, and is also a client for the nodes.
// It is the stele command of package topic/admin under another name, with an API that is open by
// default on loopback, no audit log by default, and without the variables STELE_HTTP and STELE_TOKEN.
//
//	go run ./examples/cluster node -name a    # likewise b and c, in two more terminals
//	go run ./examples/cluster status
//
// docs/cluster.md has the procedures. docs/deploy.md explains the Dockerfile, the systemd unit and the
// StatefulSet in this directory. docs/fleet.md explains the Deployment. docs/recovery.md covers lost
// majorities and the quarantine, and docs/reference/commands.md lists all commands and flags.
package main
