package daemon

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

// RestoreFlags say what a new cluster is restored from.
type RestoreFlags struct {
	Files  []string      // of backups
	store  archive.Store // nil unless the source is an archive
	own    bool          // store is that of -archive
	auto   bool
	query  archive.Query // its Discard also applies to files
	config backup.RestoreConfig
	wait   bool
}

// Given reports whether the flags ask for a restore.
func (r *RestoreFlags) Given() bool { return len(r.Files) > 0 || r.store != nil }

// define defines the flags. The returned function checks them after parsing. own is the store of -archive, or nil.
func (r *RestoreFlags) define(f *flag.FlagSet) func(own archive.Store) error {
	files := f.String("restore", "", "backup `files` that a new cluster is restored from, the full one first: path,...")
	point := f.String("restore-archive", "",
		"restore a new cluster from this `point` of -archive: auto (the latest point, if there is any), "+
			"latest, a point's number, or a time such as 2030-01-02T15:04:05Z for the last point before it; "+
			"prefix HISTORY@ to choose a history, except with auto")
	from := f.String("restore-from", "", "`location` of the archive for -restore-archive, if it differs from -archive")
	f.StringVar(&r.query.Discard, "restore-discard", "",
		"`histories` of the archive whose newer data a restore may discard; a refused restore names them in its error")
	replicas := f.Uint("restore-replicas", 0, "`number` of replicas that a restore gives every topic; 0 keeps the number in the backup")
	f.BoolVar(&r.config.NoRetention, "restore-no-retention", false,
		"restore topics without their retention limits, so that old records do not expire at once")
	f.BoolVar(&r.wait, "restore-wait", false, "after a restore, become ready only once -archive has a restore point of the new cluster")

	return func(own archive.Store) error {
		r.Files = cmdline.Split(*files)
		r.auto = *point == "auto"
		r.config.Replicas = uint32(min(*replicas, math.MaxUint32))

		switch {
		case r.wait && own == nil:
			return cmdline.Usagef("-restore-wait needs -archive")
		case *point == "" && *from == "":
			return nil
		case *point == "":
			return cmdline.Usagef("-restore-from needs -restore-archive, such as latest")
		case len(r.Files) > 0:
			return cmdline.Usagef("-restore and -restore-archive: a cluster is restored from one of them")
		case *from == "" && own == nil:
			return cmdline.Usagef("-restore-archive needs -archive or -restore-from")
		case r.auto && *from != "":
			return cmdline.Usagef("-restore-archive auto restores from -archive: with -restore-from, name a point such as latest")
		}

		return r.setSource(*point, *from, own)
	}
}

func (r *RestoreFlags) setSource(point, from string, own archive.Store) (err error) {
	if !r.auto {
		if err := r.query.UnmarshalText([]byte(point)); err != nil {
			return cmdline.Usagef("-restore-archive: %v; or auto", err)
		}
	}
	r.store = own
	r.own = from == ""
	if from != "" {
		if r.store, err = archive.Open(context.Background(), from); err != nil {
			return cmdline.Usagef("-restore-from: %v", err)
		}
	}
	return nil
}

// attempt restores the cluster, unless that has happened. own is the store of -archive, or nil.
func (r *RestoreFlags) attempt(ctx context.Context, node *stele.Node, own archive.Store) error {
	if err := backup.Internals().Hold(ctx, node); err != nil {
		return err
	}
	if err := r.checkOwnArchive(ctx, node, own); err != nil {
		return err
	}
	switch {
	case r.auto:
		return r.advise(archive.RestoreAuto(ctx, node, r.store, r.config))
	case r.store != nil:
		return r.advise(archive.RestoreOnce(ctx, node, r.store, r.query, r.config))
	}
	return r.advise(backup.RestoreOnce(ctx, node, r.config, r.openFiles))
}

// advise adds the flags that help to an error, which may be nil.
func (r *RestoreFlags) advise(err error) error {
	invalid, _ := errors.AsType[*stele.InvalidError](err)
	switch {
	case errors.Is(err, backup.ErrNotEmpty) && r.store != nil:
		return fmt.Errorf("%w; to keep them start without -restore-archive, and to replace them empty all data directories", err)
	case errors.Is(err, backup.ErrNotEmpty):
		return fmt.Errorf("%w; to keep them start without -restore, and to replace them empty all data directories", err)
	case invalid != nil && invalid.Field == "TopicConfig.Replicas":
		return fmt.Errorf("%w; start more nodes, or give fewer with -restore-replicas", err)
	}
	return err
}

func (r *RestoreFlags) openFiles(context.Context) (files []io.Reader, err error) {
	for _, path := range r.Files {
		file, err := os.Open(path)
		if err != nil {
			return files, err
		}
		files = append(files, file)
	}
	return files, nil
}

// checkOwnArchive refuses to restore a new cluster from backup files or another archive if -archive has newer
// data, as it has when those flags were left in place. archive.RestoreOnce checks the store that it reads.
func (r *RestoreFlags) checkOwnArchive(ctx context.Context, node *stele.Node, own archive.Store) error {
	if own == nil || r.own {
		return nil
	}
	topics, err := node.ListTopics(ctx) // linearizable, and no newer than the record of a restore
	if err != nil || len(topics) > 0 || backup.Internals().Restored(node) {
		return err
	}
	histories, err := archive.Histories(ctx, own)
	if err != nil || len(histories) == 0 {
		return err
	}
	point, err := r.point(ctx)
	if err != nil {
		return err
	}
	return archive.CheckRollback(ctx, node, own, point, r.query.Discard)
}

// point returns the point that the flags select. Backup files have only a time, and are read whole.
func (r *RestoreFlags) point(ctx context.Context) (archive.Point, error) {
	if r.store != nil {
		return archive.Find(ctx, r.store, r.query)
	}
	last, err := os.Open(r.Files[len(r.Files)-1])
	if err != nil {
		return archive.Point{}, err
	}
	defer last.Close()
	summary, err := backup.Verify(last)
	return archive.Point{Time: summary.Time}, err
}
