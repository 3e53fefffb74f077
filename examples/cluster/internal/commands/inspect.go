package commands

import (
	"context"
	"encoding/json"
	"errors"
	"path/filepath"

	"github.com/stelelog/stele/examples/cluster/internal/inspect"
)

const inspectAbout = `
Inspect reads the directories of stopped nodes and describes their contents. It
changes nothing. It verifies the checksums of the identity, markers, checkpoint
table, journal, state snapshots and all records, and recomputes the result of every
log entry. Given several directories, it also compares each replica, up to its own
end, with the longest one of its partition. It does not read the metadata database,
the index files (which are only hints) or the quarantine.

Exit status: 1 if anything is corrupt or replicas differ; otherwise 2 if anything
could not be read, for example because its node is running.
`

func runInspect(_ context.Context, args []string, io console) error {
	f := newFlags("inspect", inspectAbout, io)
	asJSON := f.Bool("json", false, "print one JSON object, for programs")
	if err := f.parse(args, true); err != nil {
		return err
	}
	if f.NArg() == 0 {
		return &usageError{"want one directory or several"}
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
		return &unreadError{all.Verdict()}
	}
	return nil
}

// unreadError reports that something could not be read, but no corruption was found.
type unreadError struct{ text string }

func (e *unreadError) Error() string { return e.text }
