package cli

import (
	"context"
	"fmt"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
)

const salvageAbout = `
Salvage changes the directory of a stopped node on which the only replica of a partition
fails with "synced data is missing". It replaces each record of the damaged batches with
an empty one that has the header "stele-lost". Copy the directory first.
`

func runSalvage(_ context.Context, args []string, io console) error {
	f := newFlags("recover salvage", salvageAbout, io)
	dir := f.String("dir", "", "data `directory` of a stopped node")
	if err := f.parse(args, false); err != nil {
		return err
	}
	if *dir == "" {
		return cmdline.Usagef("-dir is missing")
	}

	cfg, err := configOf(*dir)
	if err != nil {
		return err
	}

	all, err := stele.Salvage(cfg)
	for _, s := range all {
		fmt.Fprintf(io.out, "%v: replaced %d lost records\n", s.TopicPartition, s.Records)
	}
	if len(all) == 0 && err == nil {
		fmt.Fprintln(io.out, "nothing to salvage")
	}
	return err
}
