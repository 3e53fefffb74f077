// Stele operates any service that embeds Stele and serves package admin's handler.
//
//	go install github.com/stelelog/stele/topic/admin/cmd/stele@main
//	export STELE_HTTP=https://orders-0.internal:8100/admin STELE_TOKEN=...
//	stele status
//
// STELE_HTTP is the default of -http: the addresses of one or more nodes. STELE_TOKEN is used unless
// -api-token-file is given. `stele -h` lists the commands, and docs/admin.md explains them.
package main

import (
	"context"
	"os"
	_ "time/tzdata" // for the recurring records of a node in an image without time zones

	"github.com/stelelog/stele/topic/admin/cli"
)

func main() {
	os.Exit(cli.Run(context.Background(), cli.Config{HTTP: os.Getenv("STELE_HTTP"), Token: os.Getenv("STELE_TOKEN")}, os.Args[1:]))
}
