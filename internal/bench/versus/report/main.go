// Report converts the JSON output of the benchmark to Markdown tables and SVG charts.
//
// Usage:
//
//	go run ./report [-charts dir] results.jsonl...
//
// It prints the tables. With -charts, it also writes throughput.svg and latency.svg.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

func main() {
	charts := flag.String("charts", "", "write the charts to `directory`")
	flag.Parse()
	if err := report(flag.Args(), *charts); err != nil {
		fmt.Fprintln(os.Stderr, "report:", err)
		os.Exit(1)
	}
}

func report(files []string, chartDir string) error {
	var results []result.Result
	for _, name := range files {
		f, err := os.Open(name)
		if err != nil {
			return err
		}
		more, err := result.Read(f)
		f.Close()
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		results = append(results, more...)
	}
	if len(results) == 0 {
		return errors.New("no results; usage: report [-charts dir] results.jsonl")
	}
	all := workloads(results)
	fmt.Print(markdown(all))
	if chartDir == "" {
		return nil
	}
	return errors.Join(
		os.WriteFile(filepath.Join(chartDir, "throughput.svg"), throughputChart(all).svg(), 0o644),
		os.WriteFile(filepath.Join(chartDir, "latency.svg"), latencyChart(all).svg(), 0o644))
}
