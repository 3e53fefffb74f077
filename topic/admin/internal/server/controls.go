package server

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/schedule"
)

func controlOps() []declaration {
	return []declaration{
		// Queues.
		unary("pauseQueue", "POST "+queuePath+"/pause", Change, controlling((*stele.Queue).Pause, (*stele.Queue).PauseTenant),
			"stop a queue from handing out jobs, or those of one tenant\nLeased jobs can finish, and producers are not affected.").
			command("queue pause", func(w io.Writer, in tenantIn, _ api.WithNote) {
				fmt.Fprintf(w, "paused %s\n", in.subject())
			}).op().needs(auth.Alter).form(queuePage),
		unary("resumeQueue", "POST "+queuePath+"/resume", Change, controlling((*stele.Queue).Resume, (*stele.Queue).ResumeTenant),
			"resume a paused queue or tenant\nThe pause of a queue and those of its tenants are separate.").
			command("queue resume", func(w io.Writer, in tenantIn, _ api.WithNote) {
				fmt.Fprintf(w, "resumed %s\n", in.subject())
			}).op().needs(auth.Alter).form(queuePage),
		unary("snoozeJobs", "POST "+queuePath+"/snooze", Change, delaying((*stele.Queue).Snooze),
			"delay leased jobs without using up an attempt").
			command("queue snooze", nil).op().needs(auth.Read),
		unary("cancelJob", "POST "+queuePath+"/cancel", Change, (*Server).cancelJob,
			"drop one unfinished job, or all of one tenant\nGive a partition and an offset, or a tenant. The jobs are dead-lettered only if the "+
				"queue has dead-letter-canceled. A running handler is interrupted when it next extends its lease.").
			effect((*Server).cancelJobEffect).command("queue cancel", printCanceled).
			op().confirm("queue").needs(auth.Alter).form(queuePage),

		// Schedulers.
		unary("addScheduled", "POST /schedules/{store}/entry", Change, (*Server).addScheduled,
			"schedule a record, once or repeatedly\nThis replaces any scheduled record with the same ID.").
			effect((*Server).addScheduledEffect).command("schedule add", func(w io.Writer, in addScheduledIn, a api.Added) {
			if a.Added {
				fmt.Fprintf(w, "scheduled %q\n", in.ID)
			} else {
				fmt.Fprintf(w, "%q is already scheduled\n", in.ID)
			}
		}).op().needs(auth.Write, onTopics(auth.Write, "topic")),
		unary("cancelScheduled", "DELETE /schedules/{store}/entry", Change, (*Server).cancelScheduled,
			"remove a scheduled or recurring record\nA program that declares a recurring record adds it again when it starts.").
			effect((*Server).cancelScheduledEffect).command("schedule cancel", func(w io.Writer, in idIn, _ empty) {
			fmt.Fprintf(w, "canceled %q\n", in.ID)
		}).op().confirm("store").
			needs(auth.Write).form(schedulePage),
		unary("redirectScheduled", "POST /schedules/{store}/redirect", Change, (*Server).redirectScheduled,
			"send the scheduled records of a deleted topic to another topic\n"+
				"They keep their times, and are not checked against the settings of that topic.").
			command("schedule redirect", func(w io.Writer, in redirectScheduledIn, _ empty) {
				fmt.Fprintf(w, "the records now go to %s\n", in.Topic)
			}).op().needs(auth.Manage),
	}
}

func controlling(
	whole func(*stele.Queue, context.Context) error,
	tenant func(*stele.Queue, context.Context, string) error,
) func(*Server, context.Context, tenantIn) (api.WithNote, error) {
	return func(s *Server, ctx context.Context, in tenantIn) (out api.WithNote, _ error) {
		q, err := s.openForTenant(ctx, in)
		if err != nil {
			return out, err
		}
		if in.tenant() == nil {
			return out, whole(q, ctx)
		}

		if jobs, _ := countJobs(ctx, q, *in.tenant()); jobs.N == 0 && !jobs.AtLeast { // only the note needs the count
			out.Note = noteNoJobs
		}
		return out, tenant(q, ctx, *in.tenant())
	}
}

var errNoJob = &requestError{http.StatusNotFound, stele.OutcomeRefused, "the queue has no such job, or is already done with it"}

type cancelJobIn struct {
	tenantIn
	Partition *uint32       `param:"partition" help:"<number> of the partition of one job"`
	Offset    *stele.Offset `param:"offset" help:"<offset> of that job"`
}

// openToCancel opens a queue, if the input selects either one job or one tenant.
func (s *Server) openToCancel(ctx context.Context, in cancelJobIn) (*stele.Queue, error) {
	one := in.tenant() == nil
	if one != (in.Partition != nil) || one != (in.Offset != nil) {
		return nil, badRequest("give partition and offset for one job, or tenant for all jobs of a tenant")
	}
	return s.openForTenant(ctx, in.tenantIn)
}

func (s *Server) cancelJob(ctx context.Context, in cancelJobIn) (out api.Canceled, _ error) {
	q, err := s.openToCancel(ctx, in)
	if err != nil {
		return out, err
	}
	if in.tenant() != nil {
		out.Jobs, err = q.CancelTenant(ctx, *in.tenant())
		return out, err
	}

	canceled, err := q.Cancel(ctx, *in.Partition, *in.Offset)
	if err == nil && !canceled {
		return out, errNoJob
	}
	return api.Canceled{Jobs: 1}, err
}

func printCanceled(w io.Writer, in cancelJobIn, c api.Canceled) {
	if in.Offset != nil {
		fmt.Fprintf(w, "canceled job %d/%d of %s\n", *in.Partition, *in.Offset, in.Queue)
	} else {
		fmt.Fprintf(w, "canceled %s of %s\n", api.Plural(c.Jobs, "job", "jobs"), in.subject())
	}
}

type addScheduledIn struct {
	idIn
	Topic    string        `param:"topic,required" help:"<name> of the topic that gets the record"`
	Key      string        `param:"key,private" help:"<text> of the record's key"`
	Value    string        `param:"value,private" help:"<text> of the record's value"`
	After    time.Duration `param:"after" help:"<duration> until the record is due (default: at once)"`
	At       time.Time     `param:"at" help:"RFC 3339 <time> at which the record is due"`
	Repeat   string        `param:"repeat" help:"<rule> by which the record repeats, such as '@every 10m' or 'CRON_TZ=Europe/Berlin 0 9 * * *'"`
	IfAbsent bool          `param:"if-absent" help:"change nothing if a record with the ID is waiting"`
}

func (s *Server) addScheduled(ctx context.Context, in addScheduledIn) (api.Added, error) {
	scheduler, err := s.openScheduler(ctx, in.schedulerRef)
	if err != nil {
		return api.Added{}, err
	}

	it := schedule.Item{
		ID:     in.ID,
		Topic:  in.Topic,
		After:  in.After,
		At:     in.At,
		Repeat: in.Repeat,
		Record: stele.Record{Value: []byte(in.Value)},
	}
	if in.Key != "" {
		it.Record.Key = []byte(in.Key)
	}

	if !in.IfAbsent {
		return api.Added{Added: true}, scheduler.Add(ctx, it)
	}
	added, err := scheduler.AddIfAbsent(ctx, it)
	return api.Added{Added: added}, err
}

func (s *Server) cancelScheduled(ctx context.Context, in idIn) (empty, error) {
	scheduler, err := s.openScheduler(ctx, in.schedulerRef)
	if err != nil {
		return empty{}, err
	}
	canceled, err := scheduler.Cancel(ctx, in.ID)
	if err == nil && !canceled {
		err = errNoEntry
	}
	return empty{}, err
}

type redirectScheduledIn struct {
	schedulerRef
	From  string `param:"from,required" help:"<incarnation> of the deleted topic, from the problem scheduled_topic_deleted"`
	Topic string `param:"topic,required" help:"<name> of the topic that gets the records"`
}

func (s *Server) redirectScheduled(ctx context.Context, in redirectScheduledIn) (empty, error) {
	from, err := storage.ParseIncarnation(in.From)
	if err != nil {
		return empty{}, invalid.Field("from", fmt.Sprintf("%.80q", in.From), "an incarnation of 32 hexadecimal digits")
	}
	scheduler, err := s.openScheduler(ctx, in.schedulerRef)
	if err != nil {
		return empty{}, err
	}

	found, err := schedule.Internals().Redirect(scheduler, ctx, from, in.Topic)
	if err == nil && !found {
		err = invalid.Field("from", from, "a topic for which "+in.phrase()+" has records")
	}
	return empty{}, err
}
