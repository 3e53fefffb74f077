package server

import (
	"context"
	"fmt"
	"io"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/queue"
)

type explainIn struct {
	queueRef
	Partition *uint32       `param:"partition" help:"<number> of the job's partition, if the topic has several"`
	Offset    *stele.Offset `param:"offset,required" help:"<offset> of the job"`
}

func (s *Server) explainJob(ctx context.Context, in explainIn) (out api.Explanation, _ error) {
	t, err := s.node.DescribeTopic(ctx, in.Topic)
	if err != nil {
		return out, err
	}
	if in.Partition == nil && len(t.Partitions) > 1 {
		return out, badRequest("partition is missing: the topic has %d", len(t.Partitions))
	}
	q, c, err := s.queueConfig(ctx, in.queueRef)
	if err != nil {
		return out, err
	}

	partition := or(in.Partition, 0)
	why, err := q.Explain(ctx, partition, *in.Offset)
	if err != nil {
		return out, err
	}
	state, advice := inWords(why.Reason, in.queueRef, c, partition, *in.Offset)
	out.Reason = string(why.Reason)
	out.Text = fmt.Sprintf("Job %d/%d %s.", partition, *in.Offset, state)

	// What helps is whatever helps the job that has the key.
	if why.Reason == queue.WaitsForKey {
		first, err := q.Explain(ctx, partition, why.Behind)
		if err != nil {
			return out, err
		}
		state, advice = inWords(first.Reason, in.queueRef, c, partition, why.Behind)
		out.Behind = new(int64(why.Behind))
		out.Text += fmt.Sprintf(" It is behind job %d/%d, which %s.", partition, why.Behind, state)
		advice += fmt.Sprintf(" %s drops that job, which frees the key.", in.suggest("cancel", jobFlags(partition, why.Behind)...))
	}

	out.Advice = api.AddFlags(advice, responseFlags(requestOf(ctx)), api.AdviceCallsNode)
	return out, nil
}

// suggest returns the command "queue step" for this queue, as advice quotes it.
func (in queueRef) suggest(step string, flags ...string) string {
	return "`stele " + quote.Shell(in.command(step, flags...)...) + "`"
}

func jobFlags(partition uint32, offset stele.Offset) []string {
	return []string{"-partition", api.Itoa(partition), "-offset", api.Itoa(offset)}
}

// inWords returns the rest of a sentence that begins with a job, and what would help that job.
func inWords(reason queue.Reason, in queueRef, c stele.QueueConfig, partition uint32, offset stele.Offset) (state, advice string) {
	jobs := func(n int) string { return api.Plural(n, "leased job", "leased jobs") }
	raise := func(flag string) string { return in.suggest("configure", flag, "N") + " changes the limit." }

	switch reason {
	case queue.NotWaiting:
		return "is finished, or was never produced", in.suggest("jobs") + " lists the unfinished jobs."
	case queue.WaitsForResult:
		return "is leased by a worker", in.suggest("jobs", "-state", "leased") + " shows when the lease ends, unless the worker extends it."
	case queue.WaitsForDeadLetter:
		return "has failed, and waits to be copied to the dead-letter topic", "`stele health` shows whether that topic is unavailable."
	case queue.WaitsForResume:
		return "waits because the queue is paused", in.suggest("resume") + " ends the pause."
	case queue.WaitsForTenantResume:
		return "waits because its tenant is paused",
			in.suggest("tenants") + " lists the paused tenants, and " + in.suggest("resume", "-tenant", "NAME") + " ends a pause."
	case queue.WaitsForRetry:
		return "waits for a retry",
			in.suggest("jobs", "-state", "delayed") + " shows its error, and " + in.suggest("retry", jobFlags(partition, offset)...) + " retries it now."
	case queue.WaitsForLeader:
		return "waits until the partition's leader has read it", "That is soon over after a change of the leader. If it lasts, see `stele health`."
	case queue.WaitsForKey:
		return "waits for an earlier job with the same key", in.suggest("explain", jobFlags(partition, offset)...) + " names that one."
	case queue.WaitsForTenantConcurrency:
		return "waits because its tenant has reached its limit of " + jobs(c.TenantConcurrency), raise("-tenant-concurrency")
	case queue.WaitsForTenantRate:
		return fmt.Sprintf("waits because its tenant has reached its rate of %v a second", c.TenantRate), raise("-tenant-rate")
	case queue.WaitsForConcurrency:
		return "waits because the queue has reached its limit of " + jobs(c.Concurrency), raise("-concurrency")
	case queue.WaitsForRate:
		return fmt.Sprintf("waits because the queue has reached its rate of %v a second", c.Rate), raise("-rate")
	case queue.WaitsForWorker:
		return "waits because no worker is free, or other jobs go first", "Check that workers run, or start more of them."
	}
	return "waits for " + string(reason), "" // a reason of a newer leader
}

func printExplanation(w io.Writer, _ explainIn, e api.Explanation) {
	fmt.Fprintf(w, "%s\n%s\n", e.Text, e.Advice)
}
