package main

import (
	"context"
	"io"
	"os"

	"github.com/stelelog/stele/topic/admin/cli"
)

func main() { os.Exit(run(context.Background(), os.Args[1:], os.Stdin, os.Stdout, os.Stderr)) }

func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return cli.Run(ctx, cli.Config{
		Name:     "cluster",
		Insecure: true,
		Stdin:    stdin,
		Stdout:   stdout,
		Stderr:   stderr,
	}, args)
}
