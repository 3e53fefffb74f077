package cli

import (
	"context"
	"encoding/json"
	"errors"
	"path/filepath"

	"github.com/stelelog/stele/internal/cmdline"
	"github.com/stelelog/stele/topic/admin/internal/inspect"
)

const inspectAbout = `
Inspect reads the directories of stopped nodes and tells what they hold. It
verifies the checksums of identity, markers, checkpoint table, journal, side files
and every record in the logs; it decides again what became of every entry, and holds
that against the logs. Nothing is changed. Of several directories it also compares
the replicas of each partition, each as far as it goes, with the longest one. It does
not read the database of the metadata, the index files beside the logs, which are
hints and can be made again, and what is in quarantine.

Exit status: 1 if anything is damaged or replicas differ, and where; else 2 if
anything could not be read, as while a node runs.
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
