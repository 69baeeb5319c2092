// Package uplot embeds an unmodified copy of the plotting library uPlot 1.6.32 from npm
// (https://github.com/leeoniya/uPlot, MIT).
// muster's web UI and the HTML reports of load tests use it.
package uplot

import _ "embed"

var (
	// Script is the library's JavaScript code. It defines the global variable uPlot.
	//go:embed uplot-1.6.32.iife.min.js
	Script string
	// Style is the style sheet that a plot needs.
	//go:embed uplot-1.6.32.min.css
	Style string
	// License must accompany each copy of Script.
	//go:embed uplot-LICENSE.txt
	License string
)
