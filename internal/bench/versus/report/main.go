// Report converts the JSON output of the benchmark to Markdown tables and SVG charts.
//
// Usage:
//
//	go run ./report [-docs dir] results.jsonl...
//
// It prints the tables. With -docs, it instead updates throughput.svg and latency.svg in that
// directory, and the tables in results.md, next to the first file.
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
	docs := flag.String("docs", "", "update results.md, and the charts in `directory`")
	flag.Parse()
	if err := report(flag.Args(), *docs); err != nil {
		fmt.Fprintln(os.Stderr, "report:", err)
		os.Exit(1)
	}
}

const pageName = "results.md"

func report(files []string, docs string) error {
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
		return errors.New("no results; usage: report [-docs dir] results.jsonl")
	}

	all := workloads(results)
	if docs == "" {
		fmt.Print(markdown(all), settingsTable(all))
		return nil
	}

	path := filepath.Join(filepath.Dir(files[0]), pageName)
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	page, err := withTables(string(old), markdown(all))
	if err != nil {
		return err
	}

	return errors.Join(
		os.WriteFile(path, []byte(page), 0o644),
		os.WriteFile(filepath.Join(docs, "throughput.svg"), throughputChart(all).svg(), 0o644),
		os.WriteFile(filepath.Join(docs, "latency.svg"), latencyChart(all).svg(), 0o644))
}
