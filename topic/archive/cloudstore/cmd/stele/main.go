// Stele is the stele command with archives in S3, Google Cloud Storage and Azure Blob Storage.
//
//	go install github.com/stelelog/stele/topic/archive/cloudstore/cmd/stele@main
//	stele archive points -store 's3://backups?prefix=shop/'
//
// Otherwise it equals github.com/stelelog/stele/topic/admin/cmd/stele.
package main

import (
	"context"
	"os"
	_ "time/tzdata" // for the recurring jobs of a node in an image without time zones

	"github.com/stelelog/stele/topic/admin/cli"
	_ "github.com/stelelog/stele/topic/archive/cloudstore"
)

func main() {
	os.Exit(cli.Run(context.Background(), cli.Config{HTTP: os.Getenv("STELE_HTTP"), Token: os.Getenv("STELE_TOKEN")}, os.Args[1:]))
}
