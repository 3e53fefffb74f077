package cli

import (
	"context"
	"encoding/json"
	"errors"
	"path/filepath"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/topic/admin/internal/inspect"
)

const inspectAbout = `
Inspect reads the data directories of stopped nodes and reports what they hold. It changes
nothing.

It verifies the checksums of the node's identity, the topic markers, the checkpoint table,
the journal, the state snapshots and every record. It also replays the log entries and
checks that the results match the logs. Given several directories, it compares each replica
of a partition with the longest replica, as far as both go. It does not read the metadata
database, quarantined data, or index files, which a node can rebuild.

The exit status is 1 if data is corrupt or replicas differ, and the output says where.
Otherwise it is 2 if something could not be read, for example because the node is running.
`

// exitUnread is the exit code if not everything could be read, but no corruption was found.
const exitUnread = 2

func runInspect(_ context.Context, args []string, io console) error {
	f := newFlags("inspect", inspectAbout, io)
	asJSON := f.Bool("json", false, "print one JSON object, for programs")
	if err := f.parse(args, true); err != nil {
		return err
	}
	if f.NArg() == 0 {
		return cmdline.Usagef("want one directory or several")
	}

	var all inspect.Inspection
	for _, dir := range f.Args() {
		d := inspect.Dir(filepath.Clean(dir))
		all.Directories = append(all.Directories, d)
		all.Damaged = all.Damaged || len(d.Damage) > 0
		all.Unread = all.Unread || len(d.CannotRead) > 0
	}
	if len(all.Directories) > 1 {
		all.Compare()
	}

	if *asJSON {
		enc := json.NewEncoder(io.out)
		enc.SetIndent("", "  ")
		if err := enc.Encode(all); err != nil {
			return err
		}
	} else if err := all.Print(io.out); err != nil {
		return err
	}

	switch {
	case all.Damaged:
		return errors.New(all.Verdict())
	case all.Unread:
		return cmdline.Exit(exitUnread, all.Verdict())
	}
	return nil
}
