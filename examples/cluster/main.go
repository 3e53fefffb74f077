package main

import (
	"context"
	"os"

	"github.com/stelelog/stele/examples/cluster/internal/commands"
)

func main() {
	os.Exit(commands.Run(context.Background(), os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}
