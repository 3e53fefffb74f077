// Versus benchmarks Stele beside other embeddable replicated logs. See README.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"
)

func main() {
	if err := execute(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "versus:", err)
		os.Exit(1)
	}
}

func execute(args []string) error {
	if config := os.Getenv(natsNodeVariable); config != "" {
		return runNATSNode(config)
	}

	o, err := defaultOptions().with(args)
	switch {
	case errors.Is(err, flag.ErrHelp):
		o = defaultOptions()
		o.flags().PrintDefaults()
		return nil
	case err != nil:
		return err
	case o.child != "":
		return runChild(o)
	}

	parts, err := planFor(o, args)
	if err != nil {
		return err
	}
	if o.list {
		printEstimates(parts)
		return nil
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	return (&runner{options: o, machine: describeMachine()}).runParts(ctx, parts)
}

// printEstimates prints the expected run time of each part, and their total.
func printEstimates(parts []part) {
	var total time.Duration
	for _, p := range parts {
		fmt.Printf("%-12s %3d runs %5.0f s\n", p.name, len(p.jobs), p.estimate().Seconds())
		total += p.estimate()
	}
	fmt.Printf("%-21s %5.0f s\n", "total", total.Seconds())
}
